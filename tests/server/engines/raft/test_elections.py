"""Elections end with one leader, also in partial partitions."""

from tests.server.engines.raft.cluster import led_by_a


def test_a_node_with_an_old_term_helps_to_elect_a_leader() -> None:
    cluster = led_by_a()
    cluster.isolate("c")
    for node in "bab":
        cluster.win(node, "ab".replace(node, ""))
        cluster.settle("ab")
    cluster.crash("b")
    cluster.rejoin("c")
    assert cluster.grants_names()


def test_a_node_with_a_newer_term_and_an_older_log_catches_up() -> None:
    """It cannot win, and it rejects the leader until the leader has moved to a newer term."""
    cluster = led_by_a()
    cluster.crash("c")
    cluster.disks["c"].log.save_vote(9, "c")
    cluster.disks["c"].log.sync()
    cluster.fill("a", 3)
    cluster.restart("c")
    assert cluster.grants_names()
    assert cluster.owner("c", "n:f2") == "u"


def test_a_split_vote_is_resolved() -> None:
    cluster = led_by_a()
    cluster.crash("a")
    cluster.pass_time(2)
    for node in "bc":
        cluster.turn(node, campaign=True)
    cluster.deliver("b", "c", 1)
    cluster.deliver("c", "b", 1)
    cluster.deliver("b", "c", 1)
    cluster.deliver("c", "b", 1)
    assert cluster.raft("b").voted_for == "b"
    assert cluster.raft("c").voted_for == "c"
    assert cluster.grants_names()


def test_a_late_pre_vote_does_not_count_as_a_vote() -> None:
    """b has its own vote, the vote of c, and a pre-vote of e for the same term."""
    cluster = led_by_a("abcde")
    cluster.crash("a")
    cluster.pass_time(2)
    cluster.turn("b", campaign=True)
    for peer in "cde":
        cluster.deliver("b", peer)
    late = cluster.take("e", "b")
    cluster.deliver("c", "b")
    cluster.deliver("d", "b")
    cluster.talk("b", "c")
    cluster.put("e", "b", late)
    cluster.deliver("e", "b")
    assert cluster.raft("b").term == 2
    assert not cluster.leads("b")


def test_a_follower_that_reaches_only_another_follower_does_not_depose_the_leader() -> None:
    cluster = led_by_a()
    term = cluster.raft("a").term
    cluster.cut("a", "c")
    assert cluster.grants_names(after_s=20)
    assert cluster.leads("a")
    assert cluster.raft("a").term == term


def test_the_only_node_that_reaches_a_majority_becomes_the_leader() -> None:
    cluster = led_by_a("abcde")
    for node in "acde":
        cluster.cut(node, *set("acde") - {node})
    assert cluster.grants_names(after_s=10)
    assert cluster.leads("b")


def test_a_leader_that_sends_but_receives_nothing_is_replaced() -> None:
    """Its heartbeats would otherwise prevent every election (thesis, 6.2)."""
    cluster = led_by_a()
    send = cluster.send
    cluster.send = lambda source, target, body: target == "a" or send(source, target, body)
    assert cluster.grants_names(after_s=8)
    assert not cluster.leads("a")
