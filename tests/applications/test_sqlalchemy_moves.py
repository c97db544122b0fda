"""Moving rows between SQLAlchemy's engines. `test_sqlalchemy_faults.py` interrupts moves."""

from __future__ import annotations

from contextlib import ExitStack
from typing import Any, NamedTuple
from uuid import UUID, uuid4

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship

from namestore import testing
from namestore.contrib.sqlalchemy import Database, attach, unique_name
from namestore.errors import InvalidRequest
from namestore.testing import MemoryStore
from tests.applications.databases import Databases
from tests.applications.pages import Page, Site


class Base(DeclarativeBase):
    pass


class Person(Base):
    __tablename__ = "people"
    id: Mapped[int] = mapped_column(primary_key=True)
    uid: Mapped[UUID] = mapped_column(default=uuid4, unique=True)
    name: Mapped[str] = unique_name("user", sa.String(30), owner_field="uid")
    motto: Mapped[str | None] = mapped_column(sa.String(30), default="none yet")
    songs: Mapped[list[Song]] = relationship(cascade="all, delete-orphan")
    prizes: Mapped[list[Prize]] = relationship(secondary="awards", cascade="all")
    fans: Mapped[list[Fan]] = relationship(
        primaryjoin="and_(Person.id == foreign(Fan.of), Fan.kind == 'person')", cascade="all"
    )


class Singer(Person):
    __tablename__ = "singers"
    id: Mapped[int] = mapped_column(sa.ForeignKey(Person.id), primary_key=True)
    voice: Mapped[str] = mapped_column(sa.String(30))


class Song(Base):
    __tablename__ = "songs"
    id: Mapped[UUID] = mapped_column(primary_key=True, default=uuid4)
    person_id: Mapped[int] = mapped_column(sa.ForeignKey(Person.id))
    slug: Mapped[str] = unique_name("song", sa.String(30))


class Prize(Base):
    __tablename__ = "prizes"
    id: Mapped[int] = mapped_column(primary_key=True)


sa.Table(
    "awards",
    Base.metadata,
    sa.Column("person", sa.ForeignKey(Person.id)),
    sa.Column("prize", sa.ForeignKey(Prize.id)),
)


class Fan(Base):
    __tablename__ = "fans"
    id: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    kind: Mapped[str] = mapped_column(sa.String(30))
    of: Mapped[int]


class Region(NamedTuple):
    engine: sa.Engine
    database: Database

    def add(self, row: Any, *, bypass: bool = False) -> Any:
        engine = sa.create_engine(self.engine.url, poolclass=sa.NullPool)
        with Session(engine if bypass else self.engine, expire_on_commit=False) as session:
            if bypass:
                session.execute(sa.insert(Person).values(uid=row.uid, name=row.name))
            else:
                session.add(row)
            session.commit()
        return row

    def names(self) -> list[str]:
        with Session(self.engine) as session:
            return sorted(session.scalars(sa.select(Person.name)))


@pytest.fixture
def regions(
    namestore: MemoryStore, database_url: str, databases: Databases, stack: ExitStack
) -> list[Region]:
    made = []
    for name, url in (("eu", databases.new("sqlite")), ("us", database_url)):
        engine = sa.create_engine(url, connect_args={"timeout": 0.05} if "sqlite" in url else {})
        stack.callback(engine.dispose)
        Base.metadata.create_all(engine)
        made.append(Region(engine, attach(engine, namestore, database=name)))
    made[1].add(Person(name="local"))  # it has the number 1, too
    return made


def places(names: MemoryStore) -> dict[str, str]:
    """Returns the databases of each name but `local`."""
    records = (each for each in names.list() if each.name != "user:local")
    return {each.name: each.moving_from + each.database + "?" * each.pending for each in records}


@pytest.mark.mysql_too
def test_a_row_moves_with_all_its_tables(regions: list[Region], namestore: MemoryStore) -> None:
    eu, us = regions
    uid = eu.add(Singer(name="alice", voice="alto", motto=sa.null())).uid
    for _ in range(2):
        moved = eu.database.move(Singer, uid, to=us.database)
        assert (moved.id, moved.name, moved.voice, moved.motto) == (2, "alice", "alto", None)
        assert (eu.names(), places(namestore)) == ([], {"user:alice": "us"})
    us.database.move(Singer, uid, to=eu.database)
    assert (us.names(), places(namestore)) == (["local"], {"user:alice": "eu"})
    with pytest.raises(InvalidRequest, match="neither eu nor us"):
        eu.database.move(Singer, uuid4(), to=us.database)


@pytest.mark.mysql_too
def test_rows_that_belong_to_it_move_with_their_names(
    regions: list[Region], namestore: MemoryStore
) -> None:
    eu, us = regions
    song = Song(slug="hit")
    uid = eu.add(Person(name="alice", songs=[song])).uid
    with pytest.raises(InvalidRequest, match="person_id refers to row 1 of people"):
        eu.database.move(Song, song.id, to=us.database)
    eu.database.move(Person, uid, to=us.database)
    assert places(namestore) == {"song:hit": "us", "user:alice": "us"}


def test_rows_that_only_a_relationship_leads_to_move_too(regions: list[Region]) -> None:
    eu, us = regions
    uid = eu.add(Person(name="alice", prizes=[Prize()], fans=[Fan(id=7, kind="person")])).uid
    eu.add(Fan(id=8, kind="club", of=1))
    us.add(Prize())
    for table, message in (("awards", r"only through .* add prizes"), ("prizes", "drop both")):
        with pytest.raises(InvalidRequest, match=message):
            eu.database.move(Person, uid, to=us.database, drop=[table])
    moved = eu.database.move(Person, uid, to=us.database)
    assert [each.id for each in (moved, *moved.prizes, *moved.fans)] == [2, 2, 7]
    with Session(eu.engine) as session:
        assert (session.query(Prize).count(), session.query(Fan).one().id) == (0, 8)


@pytest.mark.parametrize("rule", ("CASCADE", "NO ACTION", "RESTRICT", "SET NULL"))
@pytest.mark.own_database
@pytest.mark.mysql_too
def test_rows_without_a_model_are_deleted_only_if_copied_or_given_up(
    regions: list[Region], rule: str
) -> None:
    def run(engine: sa.Engine, *statements: str) -> Any:
        with engine.begin() as connection:
            *_, last = map(connection.exec_driver_sql, statements)
            return last.all() if last.returns_rows else None

    eu, us = regions
    for region in regions:
        run(
            region.engine,
            "CREATE TABLE orders (id integer PRIMARY KEY, buyer integer, item varchar(9), "
            f"FOREIGN KEY (buyer) REFERENCES people (id) ON DELETE {rule})",
            "CREATE TABLE notes (about integer, FOREIGN KEY (about) REFERENCES orders (id))",
        )
    uid = us.add(Person(name="alice")).uid
    run(
        us.engine,
        "INSERT INTO orders VALUES (1, 1, 'ink'), (2, 2, 'tea')",
        "INSERT INTO notes VALUES (1), (2), (2)",
    )
    stays = rule == "SET NULL"
    with pytest.raises(InvalidRequest, match="lose their reference" if stays else "drop both"):
        us.database.move(Person, uid, to=eu.database, drop=[] if stays else ["orders"])
    assert (eu.names(), us.names()) == ([], ["alice", "local"])
    us.database.move(Person, uid, to=eu.database, drop=["orders"] * stays)
    copied = run(eu.engine, "SELECT buyer, item FROM orders JOIN notes ON about = id")
    assert copied == ([] if stays else [(1, "tea")] * 2)
    assert (eu.names(), us.names()) == (["alice"], ["local"])
    assert run(us.engine, "SELECT item FROM orders ORDER BY id") == [("ink",)] + [("tea",)] * stays
    assert run(us.engine, "SELECT count(*) FROM notes") == [(3 if stays else 1,)]


def test_arguments_of_the_wrong_type_are_explained(regions: list[Region]) -> None:
    eu, us = regions
    with pytest.raises(InvalidRequest, match="result of attach"):
        eu.database.move(Person, uuid4(), to=us.engine)
    with pytest.raises(InvalidRequest, match=r"such as Base\.metadata"):
        eu.database.reconcile(Base)
    with pytest.raises(InvalidRequest, match="type int; assign a str"):
        eu.add(Person(name=5))


@pytest.mark.mysql_too
def test_repeating_a_move_keeps_the_copy_even_if_the_registry_does_not_know_it(
    regions: list[Region], namestore: MemoryStore
) -> None:
    eu, us = regions
    uid = eu.add(Person(name="alice", songs=[Song(slug="not-copied")])).uid
    us.add(Person(uid=uid, name="alice"), bypass=True)
    with us.engine.connect() as rival:  # like a move in the other direction
        rival.exec_driver_sql("DELETE FROM people")
        with pytest.raises(sa.exc.OperationalError):
            eu.database.move(Person, uid, to=us.database)
    with pytest.raises(InvalidRequest, match="differ in songs"):
        eu.database.move(Person, uid, to=us.database)
    eu.database.move(Person, uid, to=us.database, drop=["songs"])
    assert (eu.names(), places(namestore)) == ([], {"user:alice": "us"})


def test_a_copy_that_rolled_back_does_not_prevent_the_next_one(
    regions: list[Region], namestore: MemoryStore
) -> None:
    def die(_: Session) -> None:
        namestore.fail_next("unavailable")
        raise TimeoutError

    eu, us = regions
    uid = eu.add(Person(name="alice")).uid
    sa.event.listen(Session, "before_commit", die)
    try:
        with pytest.raises(TimeoutError):
            eu.database.move(Person, uid, to=us.database)
    finally:
        sa.event.remove(Session, "before_commit", die)
    assert places(namestore) == {"user:alice": "eu?"}
    eu.database.move(Person, uid, to=us.database)
    assert (eu.names(), places(namestore)) == ([], {"user:alice": "us"})


async def test_asyncio_engines_move_rows(databases: Databases) -> None:
    urls = [databases.new("sqlite").replace("sqlite:", "sqlite+aiosqlite:") for _ in range(2)]
    engines = [create_async_engine(url, poolclass=sa.NullPool) for url in urls]
    with testing.registry() as registry:
        names = registry.aio
        eu, us = (attach(e, names, database=n) for e, n in zip(engines, ("eu", "us"), strict=True))
        for engine in engines:
            async with engine.begin() as connection:
                await connection.run_sync(Base.metadata.create_all)
        uid = uuid4()
        async with AsyncSession(engines[0]) as session, session.begin():
            session.add(Person(uid=uid, name="alice", songs=[Song(slug="hit")]))
        assert (await eu.move(Person, uid, to=us)).name == "alice"
        record = await names.lookup("song:hit")
        assert (record.database, record.moving_from, record.pending) == ("us", "", False)


def test_a_move_fails_if_row_level_security_hides_dependent_rows(
    databases: Databases, namestore: MemoryStore, stack: ExitStack
) -> None:
    """A cascade would delete them all the same."""
    url, role = databases.new("postgresql"), f"role_{uuid4().hex}"
    owner, us = Site(url, namestore, stack), Site(databases.new("sqlite"), namestore, stack)
    owner.begin(Page(id=(key := uuid4()), name="home")).commit()
    with owner.engine.begin() as connection:
        for statement in (
            "CREATE TABLE likes (page char(32) REFERENCES pages ON DELETE CASCADE)",
            "INSERT INTO likes SELECT id FROM pages",
            "ALTER TABLE likes ENABLE ROW LEVEL SECURITY",
            f"CREATE ROLE {role}",
            f"GRANT ALL ON ALL TABLES IN SCHEMA public TO {role}",
        ):
            connection.exec_driver_sql(statement)
    narrow = Site(url, namestore, stack, connect_args={"options": f"-c role={role}"})
    with pytest.raises(sa.exc.DBAPIError, match="row-level security"):
        narrow.database.move(Page, key, to=attach(us.engine, namestore, database="us"))


@pytest.mark.parametrize(
    ("columns", "message"),
    (
        ("id integer PRIMARY KEY DEFAULT 1, ticket serial", "ticket is an automatic number"),
        ("id serial PRIMARY KEY, first integer NOT NULL DEFAULT 1 REFERENCES likes", "allow NULL"),
        (
            "id serial PRIMARY KEY, of integer DEFAULT 1 REFERENCES likes REFERENCES boards",
            "of can refer to several tables",
        ),
    ),
)
def test_a_number_that_cannot_be_replaced_is_refused(
    databases: Databases, namestore: MemoryStore, stack: ExitStack, columns: str, message: str
) -> None:
    regions = []
    for name in ("eu", "us"):
        engine = sa.create_engine(databases.new("postgresql"))
        stack.callback(engine.dispose)
        Base.metadata.create_all(engine)
        with engine.begin() as connection:
            connection.exec_driver_sql(
                "CREATE TABLE boards (id serial PRIMARY KEY); INSERT INTO boards DEFAULT VALUES; "
                f"CREATE TABLE likes (person integer REFERENCES people, {columns})"
            )
        regions.append(Region(engine, attach(engine, namestore, database=name)))
    eu, us = regions
    uid = eu.add(Person(name="alice")).uid
    with eu.engine.begin() as connection:
        connection.exec_driver_sql("INSERT INTO likes VALUES (1)")
    with pytest.raises(InvalidRequest, match=message):
        eu.database.move(Person, uid, to=us.database)
    assert (eu.names(), us.names(), places(namestore)) == (["alice"], [], {"user:alice": "eu"})
