"""CockroachDB, PgBouncer, Patroni, and the newest PostgreSQL.

Contract tests run in a process of their own, so that one server is started for all of them.
"""

import os
import random
import re
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from namestore import NameStore, embedded, errors
from namestore.cli.main import cli
from namestore.localcluster._process import SERVER_COMMAND
from namestore.server.config_file import load
from namestore.server.engines.postgres.opening import check_postgres, initialize
from tests.support.databases import Cockroach, DatabaseProxy, execute
from tests.support.drawn import NoteDrawn
from tests.support.engines import config_file, config_for
from tests.support.eventually import eventually
from tests.support.patroni import Patroni
from tests.support.postgres import PROGRAMS_VARIABLE
from tests.support.programs import run_program
from tests.support.served_node import server_process

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(1500)]

ROOT = Path(__file__).resolve().parents[4]
NEWEST_VARIABLE = "NEWEST_POSTGRES_BIN"
# The other tests of claims reach no further code of the engine, and each creates its own tables.
CLAIMS = [
    f"tests/system/contract/test_claims.py::test_{each}"
    for each in (
        "a_pending_name_is_held_and_only_settling_changes_it",
        "a_moving_name_stays_until_both_rows_give_it_up",
        "an_override_that_rolls_back_leaves_the_hold_back_to_its_owner",
        "claims_are_listed_by_database_across_pages",
        "the_claims_of_a_name_are_limited",
    )
]


def run(needed: str, *arguments: object) -> str:
    if shutil.which(needed, path=os.pathsep.join([*os.get_exec_path(), "/usr/sbin"])) is None:
        pytest.skip(f"{needed} is not installed; .ci/run shows how to install it")
    result = run_program(sys.executable, "-m", *arguments, cwd=ROOT, timeout=1450)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


@pytest.mark.full
@pytest.mark.parametrize(
    ("server", "files"),
    (("cockroach", "export http one_name_for_each watch"), ("pgbouncer", "export")),
)
def test_the_contract_holds(server: str, files: str, tmp_path: Path) -> None:
    """These tests use every statement. The others would take minutes, and test the server."""
    paths = [f"tests/system/contract/test_{each}.py" for each in files.split()]
    options = "-q", "-p", "no:cacheprovider", f"--basetemp={tmp_path}/run", f"--engine={server}"
    assert " passed" in run(server, "pytest", "--full", *options, *CLAIMS, *paths)


@pytest.mark.full
def test_all_of_this_holds_on_the_newest_postgresql(tmp_path: Path) -> None:
    programs = os.environ.get(NEWEST_VARIABLE, "")
    if not Path(programs, "initdb").exists():
        pytest.skip(f"set {NEWEST_VARIABLE} to the programs of PostgreSQL, as .ci/run does")
    paths = "tests/server/engines/postgres", *CLAIMS, "tests/system/contract/test_export.py"
    paths += tuple(f"tests/contrib/protect/test_{each}.py" for each in ("statements", "rights"))
    paths += ("tests/contrib/protect/test_faults.py::test_the_second_agent_takes_over",)
    paths += ("tests/contrib/protect/test_outages.py::test_the_wait_for_a_frozen_agent_ends",)
    paths += (
        "tests/contrib/protect/test_ordinary_work.py",
        "tests/contrib/protect/test_migrations.py",
    )
    options = "-q", "-p", "no:cacheprovider", f"--basetemp={tmp_path}/run", f"--ignore={__file__}"
    options += "--full", "-k", "not raft and not embedded"
    command = sys.executable, "-m", "pytest", *options, *paths
    environment = os.environ | {PROGRAMS_VARIABLE: programs}
    result = run_program(*command, cwd=ROOT, timeout=1450, env=environment)
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.full
def test_races_under_every_fault_find_nothing(
    postgres: object, tmp_path: Path, note_drawn: NoteDrawn
) -> None:
    """A short form of `make torture POSTGRES=postgres`, with a new seed each time."""
    del postgres  # skips the test if PostgreSQL is not installed
    seed = random.randrange(10**9)
    note_drawn(f"torture on PostgreSQL: seed {seed}")
    options = "postgres", "--minutes", 0, "--seed", seed
    assert "no violation" in run("sh", "tests.system.torture.postgres", *options)


@pytest.mark.full
def test_under_patroni_a_lossless_failover_grants_no_name_twice(tmp_path: Path) -> None:
    """Patroni drops an absent standby, until it has the settings of the guide."""
    guide = (ROOT / "docs/guides/choosing-an-engine.md").read_text("utf-8")
    settings = dict.fromkeys(re.findall(r"--set (\w+)=true", guide), True)
    with Patroni({"synchronous_mode": True}) as patroni:

        def wait_for_standbys(names: str) -> None:
            url, show = f"{patroni.url}?target_session_attrs=primary", "synchronous_standby_names"
            eventually(lambda: execute(url, f"SHOW {show}") == [(names,)], show, 120, 0.2)

        file = config_file(tmp_path, patroni.url, 'failover = "lossless"')
        initialize(load(file))
        with server_process(file) as endpoint, NameStore(endpoint, timeout=120) as names:
            assert names.register("user:ann", "first")
            patroni.power_off("b")
            wait_for_standbys("")
            with pytest.raises(errors.NoPostgres):
                names.register("user:bob", "first", timeout=2)
            assert names.lookup("user:ann")
            assert "synchronous_mode_strict" in str(names.cluster.status()[0].node.warnings)

            patroni.configure("a", settings)
            wait_for_standbys("*")
            patroni.start("b")
            patroni.wait_for("b", "sync")
            assert names.register("user:bob", "second")

        patroni.power_off("a")
        patroni.wait_for("b", "primary")
        patroni.start("a")
        # This node cannot notice a loss: it has seen nothing before.
        with server_process(file) as endpoint, NameStore(endpoint, timeout=120) as names:
            patroni.wait_for("a", "sync")
            granted = names.register_many(["user:ann", "user:bob", "user:eve"], "third")
            assert list(map(bool, granted)) == [False, False, True]


@pytest.fixture(scope="module")
def cockroach() -> Iterator[Cockroach]:
    with Cockroach(1, in_memory=True) as machine:
        yield machine


@pytest.mark.full
@pytest.mark.parametrize("option", ("init", "restore"))
def test_a_node_sends_nothing_that_a_current_cockroach_refuses(
    cockroach: Cockroach, option: str, tmp_path: Path
) -> None:
    """From 26.1 on, it refuses crdb_internal. From 25.1 on, CREATE ends the open transaction."""
    with embedded.open(tmp_path / "source", timeout=60) as names:
        assert names.register("user:ann")
    backup = (tmp_path / "backup").as_uri()
    creating = "--data-dir", str(tmp_path / "source"), "backup", "create", backup
    assert CliRunner().invoke(cli, creating).exit_code == 0
    sent = bytearray()
    with DatabaseProxy(cockroach.url(), cockroach.ports[0]) as proxy:
        proxy.is_refused = lambda data: bool(sent.extend(data))
        file = config_file(tmp_path, proxy.url, f'schema = "by_{option}"')
        if option == "init":
            result = run_program(*SERVER_COMMAND, "--config", file, "--node", "n1", "--init")
            assert result.returncode == 0, result.stderr
        options = ("--restore", backup) if option == "restore" else ()
        with server_process(file, *options) as endpoint, NameStore(endpoint, timeout=120) as names:
            if option == "restore":
                assert names.lookup("user:ann")
                names.cluster.open()
            assert names.register("user:bob")
    assert b"crdb_internal" not in sent
    assert 0 < sent.rindex(b"CREATE ") < sent.index(b"BEGIN")


@pytest.mark.full
def test_an_interrupted_init_on_cockroach_leaves_no_registry_and_can_run_again(
    cockroach: Cockroach,
) -> None:
    with DatabaseProxy(cockroach.url(), cockroach.ports[0]) as proxy:
        config = config_for(proxy.url)
        for step in (b'".state (', b'".lease (', b'".head (', b"BEGIN", b"COMMIT"):
            proxy.is_refused = lambda data, step=step: step in data
            with pytest.raises(errors.NoPostgres, match="cannot be used"):
                initialize(config)
            with pytest.raises(errors.NoPostgres, match="has no tables"):
                check_postgres(config)
        proxy.is_refused = lambda _: False
        assert (initialize(config), initialize(config)) == (True, False)
        execute(proxy.url, "DELETE FROM namestore.head WHERE true")
        with pytest.raises(errors.NoPostgres, match="finish its restore"):
            initialize(config)
