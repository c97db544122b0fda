"""Like `test_move_graphs.py`, with Django's fields, cascades and deletion."""

from __future__ import annotations

from collections import Counter
from contextlib import ExitStack
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from random import Random
from typing import Any
from uuid import UUID, uuid4

import pytest
from django.db import connections, models
from django.db.models.signals import post_delete
from django.test.utils import isolate_apps

from namestore.contrib.django import move
from namestore.contrib.django.fields import UniqueNameField
from namestore.errors import InvalidRequest
from namestore.testing import MemoryStore
from tests.applications import django_site
from tests.applications.databases import VENDORS, Databases

MOMENT = datetime(2015, 10, 25, 1, 30, 0, 123456, UTC)
VALUES: list[tuple[Any, dict[str, Any], list[Any]]] = [
    (models.BigIntegerField, {"db_default": 7}, [0, -(2**63), 2**63 - 1]),
    (models.BooleanField, {"default": True}, [True, False]),
    (models.TextField, {}, ["", "007", " '%s' :p0 \\ \n😀 "]),
    (models.DecimalField, {"max_digits": 30, "decimal_places": 10}, [Decimal("-1.0123456789")]),
    (models.FloatField, {}, [0.1 + 0.2, 1e-300]),
    (models.BinaryField, {}, [b"", bytes(range(256))]),
    (models.UUIDField, {}, [UUID(int=0), UUID("12345678-1234-4234-8234-123456789abc")]),
    (models.DateField, {"auto_now": True}, [date(1000, 1, 1), date.max]),
    (models.TimeField, {}, [time(0), time(23, 59, 58, 1)]),
    (models.DateTimeField, {"auto_now_add": True}, [MOMENT]),
    (models.DurationField, {}, [timedelta(days=-1, seconds=5)]),
    (models.GenericIPAddressField, {}, ["192.0.2.1", "2001:db8::1"]),
    (models.FileField, {}, ["", "a b/ü.png"]),
    (models.JSONField, {}, ["text", {"b": [1, 2.5, None], "a": "ü"}]),
]

with isolate_apps(django_site.__name__) as APPS:  # other tests need not create these tables

    class Tagged(models.Model):
        tag = models.IntegerField()

        class Meta:
            abstract, app_label = True, "django_site"

    for at, (kind, options, _) in enumerate(VALUES):
        Tagged.add_to_class(f"value{at}", kind(null=True, **options))

    class Board(Tagged):
        pass

    class Writer(Tagged):
        uid = models.UUIDField(default=uuid4, unique=True)
        name = UniqueNameField(namespace="user", owner_field="uid", max_length=40)
        best = models.ForeignKey("Essay", models.SET_NULL, null=True, related_name="+")
        follows = models.ManyToManyField(Board)

    class Essay(Tagged):
        writer = models.ForeignKey(Writer, models.CASCADE)
        board = models.ForeignKey(Board, models.PROTECT, db_constraint=False)

    class Poem(Essay):
        class Meta:
            app_label = "django_site"

    class Remark(Tagged):
        essay = models.ForeignKey(Essay, models.CASCADE, db_constraint=False)
        parent = models.ForeignKey("self", models.CASCADE, null=True)


def grow(alias: str, random: Random) -> tuple[Writer, set[int]]:
    """Adds a writer with rows. Returns the writer, and the boards that the rows refer to."""

    def update(row: Any, **choices: list[Any]) -> None:
        values = {name: random.choice([*each, None]) for name, each in choices.items()}
        type(row).objects.using(alias).filter(pk=row.pk).update(**values)

    def add(model: Any, **values: Any) -> Any:
        row = model.objects.using(alias).create(tag=random.randrange(10**9), **values)
        update(row, **{f"value{at}": choices for at, (*_, choices) in enumerate(VALUES)})
        return row

    writer, boards = add(Writer, name=uuid4().hex), random.choices((1, 2), k=random.randint(1, 3))
    essays = [add(random.choice((Essay, Poem)), writer=writer, board_id=each) for each in boards]
    remarks = [add(Remark, essay=random.choice(essays)) for _ in range(random.randrange(6))]
    update(writer, best=essays)
    for remark in remarks:
        update(remark, parent=remarks)
    writer.follows.set(boards[: random.randrange(3)])
    return writer, set(boards)


def rows(alias: str) -> Counter[str]:
    """Returns all rows but the boards, with tags in the place of numbers."""
    found: Counter[str] = Counter()
    for model in (Writer, Writer.follows.through, Essay, Poem, Remark):
        paths = (f.name + "__tag" * f.is_relation for f in model._meta.fields if f.name != "id")
        found.update(map(repr, model.objects.using(alias).values_list(*paths)))
    return found


@pytest.mark.slow
@pytest.mark.parametrize("vendor", VENDORS[:-1])  # `test_move_graphs.py` has the SQL for MySQL
def test_a_move_keeps_every_value_and_reference_or_changes_nothing(
    vendor: str, databases: Databases, namestore: MemoryStore, stack: ExitStack, monkeypatch: Any
) -> None:
    monkeypatch.setattr("namestore.contrib.django.moves.apps", APPS)
    stack.callback(connections.close_all)
    for alias, tags in (("default", (1, 2)), ("other", (2, 1))):
        django_site.connect(alias, databases.new(vendor), init_command="PRAGMA synchronous = OFF")
        django_site.create_tables(alias)
        with connections[alias].schema_editor() as editor:
            for model in APPS.get_models():
                editor.create_model(model)
        Board.objects.using(alias).bulk_create(Board(tag=tag) for tag in tags)
    grow("other", Random("local"))

    def move_with(writer: Writer, boards: set[int]) -> None:
        move(writer, to="other", numbers={"django_site_board": {n: 3 - n for n in boards}})

    def refuse(writer: Writer, boards: set[int], message: str) -> None:
        before = rows("default"), rows("other")
        with pytest.raises(InvalidRequest, match=message):
            move_with(writer, boards)
        assert (rows("default"), rows("other")) == before

    def die(**_: object) -> None:
        post_delete.disconnect(die, Writer)
        raise TimeoutError

    for seed in range(6):
        writer, boards = grow("default", Random(seed))
        everything = rows("default") + rows("other")
        refuse(writer, boards - {min(boards)}, f"row {min(boards)} of django_site_board")
        if seed % 2:
            post_delete.connect(die, Writer)
            with pytest.raises(TimeoutError):
                move_with(writer, boards)
            changed = Essay.objects.using("default" if seed % 4 == 1 else "other")
            changed.update(tag=-models.F("tag"))
            refuse(writer, boards, r"differ in django_site_essay\.tag")
            changed.update(tag=-models.F("tag"))
        move_with(writer, boards)
        assert (rows("default"), rows("other")) == (Counter(), everything), seed
        assert namestore.lookup(f"user:{writer.name}").database == "us"
