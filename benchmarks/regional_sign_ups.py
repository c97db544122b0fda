"""Times a whole sign-up in Django from three simulated regions, beside one shared table.

    python -m benchmarks.regional_sign_ups [--sign-ups 15] [--chart docs/sign-ups.svg]

A sign-up has a username and an address. With namestore, each region has a node and a database of
its own, and the leader is in the first region. The shared PostgreSQL is there too, with a
synchronous standby in the nearest other region. It gets its best case: an open connection, and no
BEGIN or COMMIT. The run takes about two minutes, and the machine should be idle.
"""

from __future__ import annotations

import argparse
import multiprocessing
import sys
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from typing import Any

import django
import psycopg
from django.conf import settings
from django.core.management import call_command
from django.db import connections, models
from django.forms import modelform_factory

from benchmarks import interruption, machine
from benchmarks.chart import bars
from benchmarks.django_sign_ups import django_database
from benchmarks.names import NAMESPACE
from benchmarks.peers.interface import BenchmarkError
from benchmarks.peers.postgres import Postgres
from benchmarks.protect import protected
from benchmarks.regions import HOME, NEAR, REGIONS, Times, floors, regional_cluster
from benchmarks.sign_ups import DISK
from namestore import PRESETS
from namestore.contrib.django import client
from namestore.contrib.django.fields import UniqueEmailField, UniqueNameField
from namestore.localcluster._regions import Regions

_EMAIL = "email"
_SHARED = "shared"  # the alias of that database, and the name of its model
_LIMIT, _OURS, _THEIRS = "physical limit", "namestore", "one shared PostgreSQL"
_PLACES = {"us": "Virginia, with the leader", "eu": "Ireland", "ap": "Singapore"}
# Until then, a client may not know which node is the nearest.
_WARM_UPS = 3


class _SharedPostgres(Postgres):
    """A primary in the leader's region, with a synchronous standby in the nearest other one."""

    standbys = 1

    def __init__(self, regions: Regions) -> None:
        super().__init__()
        self._regions = regions

    def route(self, primary: str) -> str:
        return self._regions.proxy(primary, self._regions.link(HOME, NEAR))

    def dsn_in(self, region: str) -> str:
        """Returns how an application in a region connects."""
        primary = self.url().partition("@")[2].partition("/")[0]
        host, port = self._regions.proxy(primary, self._regions.link(HOME, region)).split(":")
        return f"{self.address()['dsn'][0]} host={host} port={port}"


# -- in the process of one region ------------------------------------------------------------------


class _Router:
    def db_for_write(self, model: Any, **_: Any) -> str | None:
        return _SHARED if model.__name__ == _SHARED else None

    db_for_read = db_for_write


def _model(name: str, username: models.Field[Any, Any], email: models.Field[Any, Any]) -> Any:
    meta = type("Meta", (), {"app_label": "benchmark", "db_table": name})
    fields = {"uid": models.UUIDField(default=uuid.uuid4), "username": username, "email": email}
    model = type(name, (models.Model,), {"__module__": __name__, "Meta": meta, **fields})
    with connections[_Router().db_for_write(model) or "default"].schema_editor() as editor:
        editor.execute(f"DROP TABLE IF EXISTS {name}")
        editor.create_model(model)
    return model


def _plain_model(name: str) -> Any:
    return _model(
        name, models.CharField(max_length=30, unique=True), models.EmailField(unique=True)
    )


def _median_ms(sign_up: Callable[[dict[str, str]], object], count: int) -> float:
    durations = []
    for _ in range(_WARM_UPS + count):
        label = f"anna.{uuid.uuid4().hex[:16]}"
        start = time.perf_counter()
        sign_up({"username": label, "email": f"{label}@example.org"})
        durations.append(time.perf_counter() - start)
    return 1000 * median(durations[_WARM_UPS:])


def _measure(region: str, own: str, shared: str, endpoints: str, count: int) -> dict[str, float]:
    """Returns the median of each row. `own` and `shared` lead to the two databases."""
    settings.configure(
        INSTALLED_APPS=["namestore.contrib.django"],
        DATABASES={"default": django_database(own), _SHARED: django_database(shared)},
        DATABASE_ROUTERS=[_Router()],
        NAMESTORE={"ENDPOINTS": endpoints, "DATABASE": region},
    )
    django.setup()
    call_command("migrate", verbosity=0)
    username = UniqueNameField(namespace=NAMESPACE, owner_field="uid", max_length=30)
    with_fields = _model("fields", username, UniqueEmailField(namespace=_EMAIL, owner_field="uid"))
    with_triggers, found = _plain_model("triggers"), {}
    for title, model in ((_OURS, with_fields), (_THEIRS, _plain_model(_SHARED))):
        form = modelform_factory(model, fields=["username", "email"])
        found[f"{title}: form and save"] = _median_ms(lambda data, f=form: f(data).save(), count)
        found[f"{title}: save"] = _median_ms(lambda data, m=model: m.objects.create(**data), count)

    columns = {"triggers.username": NAMESPACE, "triggers.email": _EMAIL}
    url = "postgresql://{USER}@{HOST}:{PORT}/{NAME}".format(**django_database(own))
    with protected(url, endpoints, f"{region}-triggers", columns):
        insert = with_triggers.objects.create
        found["`protect`: insert"] = _median_ms(lambda data: insert(**data), count)
        time.sleep(2)  # for the last settle
    rows = with_fields.objects.count() + with_triggers.objects.count()
    own_records = (each for each in client().list("") if each.database.startswith(region))
    if (confirmed := sum(not each.pending for each in own_records)) != 2 * rows:
        raise BenchmarkError(f"{rows} rows with two names each, but {confirmed} confirmed names")
    return found


# -- the run ---------------------------------------------------------------------------------------


@contextmanager
def _running(postgres: Postgres, folder: Path) -> Iterator[Any]:
    folder.mkdir()
    try:
        postgres.start(folder)
        yield postgres
    finally:
        postgres.stop()


def measure(folder: Path, count: int) -> Times:
    """Returns the median of each row in each region."""
    rows: Times = {_LIMIT: floors()["register"]}
    with ExitStack() as stack:
        cluster, regions = stack.enter_context(regional_cluster(folder / "cluster"))
        with cluster.connect() as names:
            names.put_namespace(_EMAIL, PRESETS["email"])
        local = stack.enter_context(_running(Postgres(), folder / "local"))
        shared = stack.enter_context(_running(_SharedPostgres(regions), folder / _SHARED))
        for region in REGIONS:
            print(f"measuring in {region}", file=sys.stderr)
            with psycopg.connect(local.url(), autocommit=True) as connection:
                connection.execute(f"CREATE DATABASE {region}")
            own = f"{local.address()['dsn'][0]} dbname={region}"
            given = region, own, shared.dsn_in(region), regions.endpoints(region), count
            with multiprocessing.get_context("spawn").Pool(1) as pool:
                for row, ms in pool.apply(_measure, given).items():
                    rows.setdefault(row, {})[region] = ms
    return rows


def chart(rows: Times, commit: str) -> str:
    """Returns the image for the README."""
    shown = {
        _LIMIT: rows[_LIMIT],
        _OURS: rows[f"{_OURS}: form and save"],
        _THEIRS: rows[f"{_THEIRS}: form and save"],
        "the same, without a form": rows[f"{_THEIRS}: save"],
    }
    groups = {
        f"From {_PLACES[region]}": {label: each[region] for label, each in shown.items()}
        for region in REGIONS
    }
    notes = (
        "A form validates a username and an address, and saves them.",
        "The limit is one trip to the leader, and one from there to a second region.",
        "The shared PostgreSQL is in Virginia, with a synchronous standby in Ireland.",
        f"Medians over simulated links. Commit {commit}.",
    )
    longest = max(ms for each in shown.values() for ms in each.values())
    heading = "Milliseconds for a sign-up in Django", "Shorter is better."
    return bars(*heading, groups, notes, longest=longest)


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--sign-ups", type=int, default=15, help="of each kind and region [15]")
    parser.add_argument("--chart", type=Path, help="where to write the chart, as SVG")
    options = parser.parse_args(arguments)
    if warning := machine.busy():
        print(f"warning: {warning}", file=sys.stderr)
    with interruption.heeded(), tempfile.TemporaryDirectory(dir=DISK) as folder:
        rows = measure(Path(folder), options.sign_ups)
        commit = machine.describe(Path(folder))["commit"]
    print(f"| from {' / '.join(REGIONS)} | median in ms | round trips |\n|---|---|---|")
    for title, row in rows.items():
        times = " / ".join(f"{row[region]:.0f}" for region in REGIONS)
        trips = " / ".join(f"{row[region] / rows[_LIMIT][region]:.2f}" for region in REGIONS)
        print(f"| {title} | {times} | {trips} |")
    if options.chart:
        options.chart.write_text(chart(rows, commit))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
