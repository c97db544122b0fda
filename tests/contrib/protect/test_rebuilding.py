"""A registry that has lost all data is rebuilt from a protected table, while its agent runs."""

from collections.abc import Callable
from pathlib import Path

import pytest

from namestore import NameStore
from namestore.policy import policy_from
from tests.support.eventually import eventually
from tests.support.protected import TAKEN, USERS, Site, run_cli, table_name
from tests.support.served_node import served_node

pytestmark = [pytest.mark.slow, pytest.mark.full]


def test_the_agent_waits_until_a_person_has_set_the_policy_and_repeated_protect(
    new_site: Callable[..., Site], names: NameStore, tmp_path: Path
) -> None:
    """Without the policy, Kappa and kappa would become two names, which it then refuses."""
    site, t, policy = new_site(), table_name(), policy_from({"profile": "username"})
    names.put_namespace(t, policy)
    site.start_agents("--timeout", "60")
    site.run(f"CREATE TABLE {t} {USERS}; INSERT INTO {t} (name) VALUES ('Kappa'), ('kappa')")
    assert "conflicts 1" in site.try_protect(f"{t}.name").text
    site.agents[0].kill()

    with (
        served_node(tmp_path / "empty", starts_open=False, closed=True) as node,
        NameStore(node.endpoint, timeout=60) as new,
    ):
        site.endpoints = node.endpoint
        site.start_agents("--endpoints", node.endpoint)
        log = site.agents[0].log
        eventually(lambda: list(new.list()) or "policies again" in log.read_text(), "an attempt")
        assert list(new.list()) == []
        opening = "--endpoints", node.endpoint, "cluster", "open", "--yes"
        too_early = run_cli(*opening)
        assert (too_early.code, "staff had reserved" in too_early.text) == (1, True)

        assert new.put_namespace(t, policy)
        site.try_protect(f"{t}.name")
        assert run_cli(*opening).code == 0
        assert len(new.lookup(f"{t}:kappa").shared_with) == 1
        assert site.fails(f"INSERT INTO {t} (name) VALUES ('KAPPA')") == TAKEN
