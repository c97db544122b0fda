"""What a node concludes from the answers of a server.

Most of these answers would need a restart or a recovery. So the tests imitate them, with functions
that hide those of PostgreSQL in one database.
"""

import pytest

from namestore.errors import ConfigError, NoPostgres
from namestore.server.core.values import Cause
from namestore.server.engines.postgres.opening import check_postgres, initialize
from tests.support.databases import execute
from tests.support.engines import config_for, opened_state

pytestmark = pytest.mark.full

# With a single column, these functions would return a number instead of a row.
CHECKPOINT = "pg_control_checkpoint(OUT timeline_id int, OUT redo_lsn pg_lsn)"
RECOVERY = "pg_control_recovery(OUT min_recovery_end_timeline int, OUT backup_end_lsn pg_lsn)"


def imitate(url: str, signature: str, body: str) -> None:
    """Hides a function of PostgreSQL from new sessions, which run `body` instead."""
    database = url.rpartition("/")[2]
    execute(
        url,
        f"""ALTER DATABASE {database} SET search_path = public, pg_catalog;
        CREATE FUNCTION {signature} LANGUAGE plpgsql AS $$ BEGIN {body}; END $$""",
    )


def imitate_setting(url: str, name: str, value: str) -> None:
    imitate(
        url,
        "current_setting(wanted text) RETURNS text",
        f"RETURN CASE wanted WHEN '{name}' THEN '{value}' "
        "ELSE pg_catalog.current_setting(wanted) END",
    )


@pytest.mark.parametrize("setting", ("data_sync_retry", "ignore_checksum_failure"))
def test_a_server_that_goes_on_after_an_error_of_its_disk_is_refused(
    url: str, setting: str
) -> None:
    imitate_setting(url, setting, "on")
    with pytest.raises(ConfigError, match=f"ALTER SYSTEM SET {setting} = off"):
        initialize(config_for(url))


def test_a_promotion_closes_the_registry_even_before_the_next_checkpoint(url: str) -> None:
    """That checkpoint can take minutes on a large database."""
    initialize(config_for(url))
    imitate(url, RECOVERY, "min_recovery_end_timeline = 2")
    with opened_state(url) as (state, connection):
        state.close_registry(connection)
        assert state.head(connection).meta.closure.cause is Cause.PROMOTED


@pytest.mark.parametrize("target", ("lsn", "name", "time", "xid"))
def test_a_recovery_to_any_kind_of_target_is_no_lossless_failover(url: str, target: str) -> None:
    """The database lacks the commits after the target, so the registry closes."""
    initialize(config_for(url))
    imitate(url, CHECKPOINT, "timeline_id = 2")
    imitate_setting(url, f"recovery_target_{target}", "an earlier point")
    with opened_state(url, failover="lossless") as (state, connection):
        state.close_registry(connection)
        assert state.head(connection).meta.closure.cause is Cause.DATABASE_RECOVERED


def test_a_cancelled_question_does_not_mean_that_the_server_hides_its_timeline(url: str) -> None:
    """The node would never ask for the timeline again, and could not recognise an old primary."""
    config = config_for(url, failover="lossless")
    initialize(config)
    imitate(url, CHECKPOINT, "RAISE query_canceled")
    with pytest.raises(NoPostgres, match="query_canceled"):
        check_postgres(config)
