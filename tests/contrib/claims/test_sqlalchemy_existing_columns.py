"""A column that a table has already must not make SQLAlchemy drop a `unique_name`."""

from collections.abc import Callable, Iterator
from typing import Annotated, Any, ClassVar
from uuid import uuid4

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.declarative import AbstractConcreteBase
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, declared_attr, mapped_column

from namestore.contrib.sqlalchemy import attach, unique_name, unique_slug
from namestore.errors import ConfigError
from namestore.testing import MemoryStore

pytestmark = pytest.mark.full

Declare = Callable[[], Any]


@pytest.fixture
def base() -> Iterator[Any]:
    class Base(DeclarativeBase):
        pass

    yield Base
    Base.registry.dispose()


@pytest.fixture
def account(base: Any) -> Any:
    """The parent class of single-table inheritance."""

    class Account(base):
        __tablename__ = "shared_accounts"
        id = mapped_column(sa.Uuid, primary_key=True, default=uuid4)
        kind = mapped_column(sa.String(10))
        __mapper_args__: ClassVar[Any] = {"polymorphic_on": "kind", "polymorphic_identity": "any"}

    return Account


def plain() -> Any:
    return mapped_column(sa.String(30), use_existing_column=True)


def named(namespace: str = "user", **options: Any) -> Any:
    return unique_name(namespace, sa.String(30), use_existing_column=True, **options)


def subclass(account: Any, name: str, *mixins: type, **attributes: Any) -> Any:
    attributes["__mapper_args__"] = {"polymorphic_identity": name}
    return type(name, (*mixins, account), attributes)


def in_class(account: Any, name: str, declare: Declare) -> Any:
    return subclass(account, name, handle=declare())


def in_mixin(account: Any, name: str, declare: Declare) -> Any:
    return subclass(account, name, type("Mixin", (), {"handle": declare()}))


def in_declared_attr(account: Any, name: str, declare: Declare) -> Any:
    handle = declared_attr(lambda _class: declare())
    return subclass(account, name, type("Mixin", (), {"handle": handle}))


def in_annotation(account: Any, name: str, declare: Declare) -> Any:
    annotations = {"handle": Mapped[Annotated[str | None, declare()]]}
    return subclass(account, name, __annotations__=annotations)


WAYS = (in_class, in_mixin, in_declared_attr, in_annotation)


def claimed(account: Any, names: MemoryStore, *rows: Any) -> list[str]:
    """Saves rows in a new database, and returns the names in the registry."""
    engine = sa.create_engine("sqlite://")
    account.metadata.create_all(engine)
    attach(engine, names, database="eu")
    with Session(engine) as session, session.begin():
        session.add_all(rows)
    engine.dispose()
    return [each.name for each in names.list()]


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize(
    ("first", "second"),
    (
        pytest.param(plain, named, id="plain"),
        pytest.param(named, lambda: named("robot"), id="namespace"),
        pytest.param(named, lambda: named(owner_field="kind"), id="owner"),
        pytest.param(named, lambda: named(scope="kind"), id="scope"),
        pytest.param(named, lambda: named(condition=lambda row: row.kind == "a"), id="condition"),
        pytest.param(
            lambda: named(condition=lambda row: row.kind == "a"),
            lambda: named(condition=lambda row: row.kind == "b"),
            id="two conditions",
        ),
        pytest.param(
            plain, lambda: unique_slug("user", sa.String(30), use_existing_column=True), id="slug"
        ),
    ),
)
def test_a_declaration_that_would_be_dropped_is_refused(
    account: Any, way: Any, first: Declare, second: Declare
) -> None:
    in_class(account, "Robot", first)
    with pytest.raises(ConfigError, match=r"Person\.handle: .*use_existing_column"):
        way(account, "Person", second)


def test_the_option_can_also_come_from_an_annotation(account: Any) -> None:
    in_class(account, "Robot", plain)
    annotations = {"handle": Mapped[Annotated[str | None, plain()]]}
    with pytest.raises(ConfigError, match="use_existing_column"):
        subclass(account, "Person", handle=unique_name("user"), __annotations__=annotations)


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize(
    ("first", "second"),
    (
        pytest.param(named, named, id="repeated"),
        pytest.param(named, lambda: named(owner_field="id"), id="the same owner"),
        pytest.param(named, plain, id="plain afterwards"),
        pytest.param(
            lambda: named(condition=lambda row: row.handle != "guest"),
            lambda: named(condition=lambda row: row.handle != "guest"),
            id="repeated condition",
        ),
    ),
)
def test_siblings_that_share_a_unique_name_both_claim(
    account: Any, namestore: MemoryStore, way: Any, first: Declare, second: Declare
) -> None:
    robot, person = way(account, "Robot", first), way(account, "Person", second)
    rows = robot(handle="r2"), person(handle="ann")
    assert claimed(account, namestore, *rows) == ["user:ann", "user:r2"]


def test_a_condition_on_the_discriminator_leaves_a_sibling_without_names(
    account: Any, namestore: MemoryStore
) -> None:
    """The error message advises this."""

    def of_people() -> Any:
        return named(condition=lambda row: row.kind == "Person")

    robot, person = in_class(account, "Robot", of_people), in_class(account, "Person", of_people)
    assert claimed(account, namestore, robot(handle="r2"), person(handle="ann")) == ["user:ann"]


# -- a table that exists before its class ---------------------------------------------------------


def people(base: Any, handle: Any) -> sa.Table:
    """Defines a table, as reflection would."""
    handle.column.name = handle.column.key = "handle"
    key = sa.Column("id", sa.Uuid, primary_key=True, default=uuid4)
    return sa.Table("kept_people", base.metadata, key, handle.column)


def keeping(base: Any, option: str = "keep_existing") -> Any:
    """Returns an abstract class whose subclass gets the table of `people`."""
    table = {"__tablename__": "kept_people", "__table_args__": {option: True}}
    return type("Keeping", (base,), {"__abstract__": True, **table})


def beside_mixin(base: Any, table: sa.Table, **attributes: Any) -> Any:
    mixin = type("Mixin", (), {"handle": named()})
    return type("Person", (mixin, base), {"__table__": table, **attributes})


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("existing", (plain, lambda: named("robot")), ids=("plain", "namespace"))
def test_keep_existing_cannot_drop_a_declaration(base: Any, way: Any, existing: Declare) -> None:
    people(base, existing())
    with pytest.raises(ConfigError, match=r"Person\.handle: .*keep_existing"):
        way(keeping(base), "Person", named)


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize(
    ("existing", "option"), ((named, "keep_existing"), (plain, "extend_existing"))
)
def test_both_remedies_for_keep_existing_claim(
    base: Any, namestore: MemoryStore, way: Any, existing: Declare, option: str
) -> None:
    people(base, existing())
    person = way(keeping(base, option), "Person", named)
    assert claimed(base, namestore, person(handle="ann")) == ["user:ann"]


@pytest.mark.parametrize("existing", (plain, lambda: named("robot")), ids=("plain", "namespace"))
def test_a_given_table_cannot_drop_the_declaration_of_a_mixin(base: Any, existing: Declare) -> None:
    with pytest.raises(ConfigError, match=r"Person\.handle: .*__table__ beside a mixin"):
        beside_mixin(base, people(base, existing()))


def test_a_given_table_can_repeat_the_declaration_of_a_mixin(
    base: Any, namestore: MemoryStore
) -> None:
    person = beside_mixin(base, people(base, named()))
    assert claimed(base, namestore, person(handle="ann")) == ["user:ann"]


def test_a_class_can_override_the_declaration_of_a_mixin(base: Any) -> None:
    table = people(base, plain())
    archived = beside_mixin(base, table, handle=table.c.handle)
    assert sa.inspect(archived).columns["handle"] is table.c.handle


def test_attributes_that_differ_from_their_columns_claim(namestore: MemoryStore) -> None:
    class Base(DeclarativeBase):  # SQLAlchemy 2.0 cannot dispose of an `AbstractConcreteBase`
        pass

    class Account(AbstractConcreteBase, Base):
        strict_attrs = True
        handle = unique_name("user", sa.String(30))

    class Person(Account):
        __tablename__ = "concrete_people"
        __mapper_args__: ClassVar[Any] = {"polymorphic_identity": "person", "concrete": True}
        id = mapped_column(sa.Uuid, primary_key=True, default=uuid4)

    class Team(Base):
        __tablename__ = "prefixed_teams"
        __mapper_args__: ClassVar[Any] = {"column_prefix": "_"}
        id = mapped_column(sa.Uuid, primary_key=True, default=uuid4)
        name = unique_name("user", sa.String(30))
        page = unique_name("page", "page_name", sa.String(30))

    class Club(Team):
        __tablename__ = "prefixed_clubs"
        club_id = mapped_column(sa.ForeignKey("prefixed_teams.id"), primary_key=True)

    Base.registry.configure()
    rows = Person(handle="ann"), Club(_name="chess", page="home")
    assert claimed(Base, namestore, *rows) == ["page:home", "user:ann", "user:chess"]
