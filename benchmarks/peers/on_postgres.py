"""namestore with three nodes on PostgreSQL, which is set up like the one for plain inserts."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

from benchmarks.peers.cockroach import Cockroach
from benchmarks.peers.namestore import Namestore
from benchmarks.peers.postgres import Postgres


class OnPostgres(Namestore):
    """A local cluster on a database of its own.

    Attributes:
        postgres: The peer that starts the database.
    """

    name = "namestore-postgres"
    database: type[Postgres | Cockroach] = Postgres
    needs = Postgres.needs
    facts = replace(
        Namestore.facts,
        title="namestore on PostgreSQL, with the username policy",
        durable=Postgres.facts.durable,
    )

    def __init__(self) -> None:
        super().__init__()
        self._database = self.database()

    def start(self, directory: Path) -> None:
        self._database.start(directory)
        super().start(directory)

    def engine(self) -> dict[str, Any]:
        return {"postgres": self._database.url()}

    def stop(self) -> None:
        super().stop()
        self._database.stop()

    def pids(self) -> dict[str, list[int]]:
        return super().pids() | self._database.pids()

    def data(self) -> dict[str, Path]:
        return self._database.data()


class NoPolicyOnPostgres(OnPostgres):
    name = "namestore-postgres-no-policy"
    has_policy = False
    facts = replace(OnPostgres.facts, title="namestore on PostgreSQL, without a policy")


class OnCockroach(OnPostgres):
    name = "namestore-cockroach"
    database = Cockroach
    needs = Cockroach.needs
    facts = replace(
        Namestore.facts,
        title="namestore on CockroachDB, with the username policy",
        durable=Cockroach.facts.durable,
    )


class NoPolicyOnCockroach(OnCockroach):
    name = "namestore-cockroach-no-policy"
    has_policy = False
    facts = replace(OnCockroach.facts, title="namestore on CockroachDB, without a policy")
