"""Moves random graphs of rows. Every value and every reference stays, or nothing changes.

Each row has a unique `tag`, by which the test compares references without their numbers.
"""

from __future__ import annotations

from collections import Counter
from contextlib import ExitStack
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from random import Random
from typing import Any
from uuid import UUID, uuid4

import pytest
import sqlalchemy as sa
from sqlalchemy.dialects import mysql, postgresql
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, relationship

from namestore.contrib.sqlalchemy import attach, unique_name
from namestore.errors import InvalidRequest
from namestore.testing import MemoryStore
from tests.applications.databases import MYSQLS, VENDORS, Databases

MOMENT = datetime(2015, 10, 25, 1, 30, 0, 123456, UTC)
VALUES: list[tuple[Any, list[Any]]] = [
    (sa.BigInteger, [0, -(2**63), 2**63 - 1]),
    (sa.Boolean, [True, False]),
    (sa.Text, ["", "007", " '%s' :p0 \\ \n😀 "]),
    (sa.CHAR(4), ["ab", "abcd"]),
    (sa.Numeric(30, 10), [Decimal("12345678901234567890.0123456789"), Decimal("-0.1")]),
    (sa.Double, [0.1 + 0.2, 1e-300]),
    (sa.Float(24), [1.2345678, 16777215.0]),
    (sa.LargeBinary, [b"", bytes(range(256))]),
    (sa.Uuid, [UUID(int=0), UUID("12345678-1234-4234-8234-123456789abc")]),
    (sa.Date, [date(1000, 1, 1), date.max]),
    (sa.Time, [time(0), time(23, 59, 58, 1)]),
    (sa.DateTime, [MOMENT.replace(tzinfo=None)]),
    (sa.DateTime(timezone=True).with_variant(mysql.TIMESTAMP(fsp=6), "mysql"), [MOMENT]),
    (sa.Interval, [timedelta(days=-1, seconds=5)]),
    (sa.Enum("red", "green", name="Colour"), ["red", "green"]),
    (sa.JSON, [sa.JSON.NULL, "text", {"b": [1, 2.5, None], "a": "ü"}]),
    (sa.JSON().with_variant(postgresql.ARRAY(sa.Text), "postgresql"), [[], ["a,b", None, "NULL"]]),
]


class Base(DeclarativeBase):
    pass


def table(name: str, metadata: sa.MetaData, *options: Any, **references: Any) -> sa.Table:
    return sa.Table(
        name,
        metadata,
        sa.Column("id", sa.Integer, *options, primary_key=True),
        sa.Column("tag", sa.Integer),
        sa.Column("twice", sa.Integer, sa.Computed("tag * 2", persisted=True)),
        *(sa.Column(f"value {at}", kind) for at, (kind, _) in enumerate(VALUES)),
        *(sa.Column(key, sa.ForeignKey(target)) for key, target in references.items()),
    )


BOARDS = table("boards", Base.metadata)
FOLLOWS = sa.Table(  # without a primary key, so it can have equal rows
    "follows",
    Base.metadata,
    sa.Column("writer", sa.ForeignKey("writers.id")),
    sa.Column("board", sa.ForeignKey("boards.id")),
    sa.Column("last_read", sa.ForeignKey("essays.id")),
)


class Board(Base):
    __table__ = BOARDS


class Essay(Base):
    __table__ = table(
        "essays", Base.metadata, sa.Sequence("counter"), writer="writers.id", board="boards.id"
    )


class Writer(Base):
    __tablename__ = "writers"
    id: Mapped[int] = mapped_column(primary_key=True)
    tag: Mapped[int]
    uid: Mapped[UUID] = mapped_column(unique=True)
    name: Mapped[str] = unique_name("user", sa.String(40), owner_field="uid")
    best: Mapped[int | None] = mapped_column(sa.ForeignKey("essays.id", use_alter=True))
    essays: Mapped[list[Essay]] = relationship(cascade="all", foreign_keys="Essay.writer")
    boards: Mapped[list[Board]] = relationship(secondary=FOLLOWS)


WRITERS, ESSAYS = Writer.__table__, Essay.__table__
# No model knows this table.
REPLIES = table("replies", sa.MetaData(), sa.Identity(), essay=ESSAYS.c.id, parent="replies.id")


class Region:
    def __init__(self, name: str, url: str, names: MemoryStore, stack: ExitStack) -> None:
        untidy = {  # the settings of the two sessions differ
            ("eu", "pos"): {"options": "-c TimeZone=Europe/Berlin -c extra_float_digits=0"},
            ("eu", "mys"): {"init_command": "SET time_zone = '+02:00'"},
        }
        engine = sa.create_engine(url, connect_args=untidy.get((name, url[:3]), {}))
        stack.callback(engine.dispose)
        plain = sa.create_engine(url, poolclass=sa.NullPool, isolation_level="AUTOCOMMIT")
        self.run = stack.enter_context(plain.connect()).execute
        Base.metadata.create_all(engine)
        REPLIES.create(engine, checkfirst=True)
        self.engine, self.database = engine, attach(engine, names, database=name)
        for tag in sorted((1, 2), reverse=name == "us"):
            self.run(BOARDS.insert().values(tag=tag))

    def sql(self, statement: str) -> Any:
        return self.run(sa.text(statement))

    def grow(self, random: Random) -> tuple[UUID, set[int]]:
        """Adds a writer with rows. Returns the owner, and the boards that the rows refer to."""

        def add(to: Any, **values: Any) -> int:
            for at, (_, choices) in enumerate(VALUES if to is not WRITERS else ()):
                values[f"value {at}"] = random.choice([*choices, sa.null()])
            added = self.run(to.insert().values(tag=random.randrange(10**9), **values))
            return added.inserted_primary_key[0]

        def point(of: Any, row: int, column: str, targets: list[int]) -> None:
            self.run(of.update().where(of.c.id == row), {column: random.choice([*targets, None])})

        uid, boards = uuid4(), random.choices((1, 2), k=random.randint(1, 3))
        writer = add(WRITERS, uid=uid, name=uid.hex)
        essays = [add(ESSAYS, writer=writer, board=each) for each in boards]
        replies = [add(REPLIES, essay=random.choice(essays)) for _ in range(random.randrange(6))]
        point(WRITERS, writer, "best", essays)
        for reply in replies:
            point(REPLIES, reply, "parent", replies)
        for board in boards * random.randrange(3):
            self.run(FOLLOWS.insert().values((writer, board, random.choice([essays[0], None]))))
        return uid, set(boards)

    def rows(self) -> Counter[str]:
        """Returns all rows but the boards, with tags in the place of numbers."""
        tables = (BOARDS, WRITERS, ESSAYS, REPLIES, FOLLOWS)
        stored = {each: self.run(each.select()).all() for each in tables}
        tags = {(each, row.id): row.tag for each in tables[:-1] for row in stored[each]}

        def meaning(column: Any, value: Any) -> Any:
            for key in column.foreign_keys:
                return value and tags[key.column.table, value]
            return None if column.primary_key else value

        return Counter(
            repr([*map(meaning, each.c, row)]) for each in tables[1:] for row in stored[each]
        )


@pytest.mark.slow
@pytest.mark.parametrize("vendor", VENDORS)
def test_a_move_keeps_every_value_and_reference_or_changes_nothing(
    vendor: str, databases: Databases, namestore: MemoryStore, stack: ExitStack
) -> None:
    eu, us = (Region(each, databases.new(vendor), namestore, stack) for each in ("eu", "us"))
    us.grow(Random("local"))

    def move(uid: UUID, boards: set[int]) -> None:
        numbers = {"boards": {each: 3 - each for each in boards}}
        eu.database.move(Writer, uid, to=us.database, numbers=numbers)

    def refuse(uid: UUID, boards: set[int], message: str) -> None:
        before = eu.rows(), us.rows()
        with pytest.raises(InvalidRequest, match=message):
            move(uid, boards)
        assert (eu.rows(), us.rows()) == before

    def die(*_: object) -> None:
        raise TimeoutError

    for seed in range(12):
        uid, boards = eu.grow(Random(seed))
        everything = eu.rows() + us.rows()
        refuse(uid, boards - {min(boards)}, f"row {min(boards)} of boards")
        if seed % 2:
            sa.event.listen(Writer, "before_delete", die)
            try:
                with pytest.raises(TimeoutError):
                    move(uid, boards)
            finally:
                sa.event.remove(Writer, "before_delete", die)
            changed = eu if seed % 4 == 1 else us
            changed.run(flip := ESSAYS.update().values(tag=-ESSAYS.c.tag))
            refuse(uid, boards, r"differ in essays\.tag")
            changed.run(flip)
        move(uid, boards)
        assert (eu.rows(), us.rows()) == (Counter(), everything), seed
        assert namestore.lookup(f"user:{uid.hex}").database == "us"


@pytest.mark.parametrize(
    ("change", "message"),
    (
        ("CREATE TRIGGER t AFTER INSERT ON essays BEGIN UPDATE essays SET tag = 0; END", "ys.tag"),
        ('ALTER TABLE essays DROP COLUMN "value 0"', "no column like essays.value 0"),
        ("DROP TABLE essays", "no table essays"),
        ("DELETE FROM boards", "which the target lacks"),
        pytest.param("", "of the same kind", marks=pytest.mark.full),
    ),
)
def test_a_target_that_cannot_store_the_same_rows_is_refused(
    change: str, message: str, databases: Databases, namestore: MemoryStore, stack: ExitStack
) -> None:
    eu = Region("eu", databases.new("sqlite"), namestore, stack)
    us = Region("us", databases.new("sqlite" if change else "postgresql"), namestore, stack)
    us.run(sa.text(change or "SELECT 1"))
    uid, _ = eu.grow(Random(0))
    before = eu.rows()
    with pytest.raises(InvalidRequest, match=message):
        eu.database.move(Writer, uid, to=us.database, numbers={"boards": {1: 2, 2: 1}})
    assert (eu.rows(), us.run(WRITERS.select()).all(), [*namestore.list()]) == (before, [], [])


class Notes:
    """A writer in "eu", and in both regions a table `notes` without a model."""

    def __init__(self, databases: Databases, names: MemoryStore, stack: ExitStack) -> None:
        self._new = lambda name, vendor: Region(name, databases.new(vendor), names, stack)
        self._uid = uuid4()

    def create(self, vendor: str, columns: str) -> tuple[Region, Region]:
        self._eu, self._us = self._new("eu", vendor), self._new("us", vendor)
        reference = "FOREIGN KEY (writer) REFERENCES writers (id)"
        for region in (self._eu, self._us):
            region.sql(f"CREATE TABLE notes (writer integer, {columns}, {reference})")
        self.add_writer(self._eu)
        return self._eu, self._us

    def add_writer(self, region: Region) -> None:
        region.run(WRITERS.insert().values(tag=1, uid=self._uid, name="alice"))

    def move(self) -> None:
        self._eu.database.move(Writer, self._uid, to=self._us.database)


@pytest.fixture
def notes(databases: Databases, namestore: MemoryStore, stack: ExitStack) -> Notes:
    return Notes(databases, namestore, stack)


def test_a_repeated_move_notices_deleted_rows_and_swapped_values(notes: Notes) -> None:
    eu, us = notes.create("sqlite", "title text, is_public integer")
    notes.add_writer(us)
    us.sql("INSERT INTO notes VALUES (1, 'a', 0), (1, 'b', 1)")
    with pytest.raises(InvalidRequest, match="differ in notes;"):
        notes.move()
    eu.sql("INSERT INTO notes VALUES (1, 'a', 1), (1, 'b', 0)")
    with pytest.raises(InvalidRequest, match="differ in notes;"):
        notes.move()


def test_rows_that_cannot_be_deleted_are_not_copied(notes: Notes) -> None:
    eu, us = notes.create("sqlite", "title text")
    eu.sql("INSERT INTO notes VALUES (1, 'a')")
    eu.sql("CREATE TRIGGER t BEFORE DELETE ON notes BEGIN SELECT RAISE(ABORT, 'kept'); END")
    with pytest.raises(sa.exc.IntegrityError, match="kept"):
        notes.move()
    assert not us.rows()


@pytest.mark.slow
@pytest.mark.full
def test_a_dependent_row_cannot_change_while_it_is_copied(notes: Notes) -> None:
    eu, us = notes.create("postgresql", "title text")
    eu.sql("INSERT INTO notes VALUES (1, 'a')")
    unlocked = []

    @sa.event.listens_for(us.engine, "before_cursor_execute", named=True)
    def look(statement: str, **_: object) -> None:
        if statement.startswith("INSERT") and "notes" in statement:
            unlocked.append(eu.sql("SELECT * FROM notes FOR NO KEY UPDATE SKIP LOCKED").all())

    notes.move()
    assert unlocked == [[]]


@pytest.mark.slow
@pytest.mark.full
def test_postgresql_keeps_dates_and_intervals_in_any_style(notes: Notes) -> None:
    eu, us = notes.create("postgresql", "day date, span interval")
    eu.sql("INSERT INTO notes VALUES (1, '2015-02-03', '-1 day -5 seconds')")
    with eu.engine.begin() as pooled:
        pooled.exec_driver_sql("SET DateStyle = 'SQL, DMY'; SET IntervalStyle = sql_standard")
    notes.move()
    assert us.sql("SELECT * FROM notes").all() == [(1, date(2015, 2, 3), -timedelta(1, 5))]


@pytest.mark.parametrize("vendor", MYSQLS)
def test_mysql_keeps_floats_automatic_times_and_its_time_zone(notes: Notes, vendor: str) -> None:
    eu, us = notes.create(
        vendor,
        "id integer PRIMARY KEY, parent integer, size float, changed datetime ON UPDATE now(), "
        "FOREIGN KEY (parent) REFERENCES notes (id)",
    )
    eu.sql("INSERT INTO notes VALUES (1, 1, 1, 16777215, '2015-02-03')")  # a circle needs an UPDATE
    notes.move()
    assert us.sql("SELECT parent, size + 0e0, year(changed) FROM notes").one() == (
        1,
        16777215,
        2015,
    )
    with eu.engine.connect() as pooled:
        assert pooled.exec_driver_sql("SELECT @@time_zone").scalar() == "+02:00"
