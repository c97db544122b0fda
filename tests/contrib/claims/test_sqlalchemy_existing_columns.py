"""`use_existing_column` must not make SQLAlchemy drop a `unique_name`."""

from collections.abc import Callable, Iterator
from typing import Annotated, Any, ClassVar
from uuid import uuid4

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, declared_attr, mapped_column

from namestore.contrib.sqlalchemy import attach, unique_name, unique_slug
from namestore.errors import ConfigError
from namestore.testing import MemoryStore

Declare = Callable[[], Any]


@pytest.fixture
def account() -> Iterator[Any]:
    """The parent class of single-table inheritance."""

    class Base(DeclarativeBase):
        pass

    class Account(Base):
        __tablename__ = "shared_accounts"
        id = mapped_column(sa.Uuid, primary_key=True, default=uuid4)
        kind = mapped_column(sa.String(10))
        __mapper_args__: ClassVar[Any] = {"polymorphic_on": "kind", "polymorphic_identity": "any"}

    yield Account
    Base.registry.dispose()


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
