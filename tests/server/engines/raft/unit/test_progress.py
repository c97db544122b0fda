"""The leader's view of one follower, and the messages in flight to it."""

from namestore.server.engines.raft.progress import FollowerProgress

WIDE = (10**6, 100)


def _replicating(match: int = 5) -> FollowerProgress:
    progress = FollowerProgress(next_index=match + 1, now=0.0)
    progress.acknowledged(match)
    return progress


def test_a_rejection_never_moves_below_what_matches() -> None:
    """What the follower acknowledged in this term it holds."""
    progress = _replicating(5)
    progress.sent(9, 1, 0.0)
    assert progress.rejected(prev_index=9, next_index=2)
    assert progress.next_index == 6
    assert not progress.rejected(prev_index=5, next_index=1)
    assert progress.next_index == 6


def test_a_second_rejection_of_the_same_gap_is_ignored() -> None:
    """Several messages behind one gap are all rejected; only the first moves anything (the
    library's livelock, and the entries it sends twice)."""
    progress = _replicating(5)
    for last in (6, 7, 8):
        progress.sent(last, 1, 0.0)
    assert progress.rejected(prev_index=6, next_index=6)
    progress.sent(8, 1, 0.0)
    assert not progress.rejected(prev_index=7, next_index=6)
    assert not progress.may_send(*WIDE)


def test_the_pause_between_probes_doubles() -> None:
    """It may be long, and the link slow: copies of it would only make what is needed later."""
    progress = FollowerProgress(next_index=8, now=0.0)
    left = []
    for now in range(1000):
        progress.doubt_probe(now, 1)
        if progress.may_send(*WIDE):
            progress.sent(9, 10**6, now)
            left.append(now)
    assert left[:6] == [0, 1, 3, 7, 15, 31]
    assert len(left) < 15
