"""The table of claims is usually empty, and PostgreSQL's statistics say so after a bulk write."""

from contextlib import ExitStack

import psycopg
import pytest

from namestore.testing import MemoryStore
from tests.contrib.claims.pages import Site
from tests.support.eventually import eventually
from tests.support.postgres import Postgres

pytestmark = [pytest.mark.slow, pytest.mark.full]

IDS = 2000


def test_a_sweep_does_not_read_the_whole_table_for_each_batch(
    postgres: Postgres, namestore: MemoryStore, stack: ExitStack
) -> None:
    url = postgres.new_database()
    site = Site(url.replace("postgresql:", "postgresql+psycopg:"), namestore, stack)
    db = stack.enter_context(psycopg.connect(url, autocommit=True))
    db.execute("ALTER TABLE namestore_claims SET (autovacuum_enabled = off)")
    insert = "INSERT INTO namestore_claims SELECT md5(generate_series(1, %s)::text)"
    with db.transaction(force_rollback=True):  # leaves a page without a living row
        db.execute(insert, [1])
    db.execute("ANALYZE namestore_claims")
    db.execute(insert, [IDS])

    site.database.sweep()
    site.engine.dispose()  # its sessions now report what they have read

    query = (
        "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables "
        "WHERE relname = 'namestore_claims' AND n_tup_del = %s"
    )
    (read,) = eventually(lambda: db.execute(query, [IDS]).fetchone(), "all ids are deleted")
    assert read <= 2 * IDS  # once to list an id, and once to delete it
