"""A region of the forum, for each kind of application. A user's key is also the password."""

import json
import subprocess
from contextlib import ExitStack
from typing import Any, Protocol

import sqlalchemy as sa
from sqlalchemy import orm

from namestore import NameStore
from namestore.contrib.documents import UniqueNames
from namestore.contrib.sqlalchemy import attach, unique_name
from namestore.errors import NameRefused
from tests.support.wheel import ROOT


class Region(Protocol):
    """An application with its database."""

    def fill(self, users: dict[str, str]) -> None:
        """Inserts names by their keys, without the registry."""

    def sign_up(self, key: str, name: str) -> bool:
        """Returns False if the name is refused."""

    def rename(self, key: str, name: str) -> None:
        """Gives a user another name."""

    def delete(self, key: str) -> None:
        """Deletes a user."""

    def leave_and_return(self, key: str, name: str) -> None:
        """Deactivates an account, which gives its name up, and activates it again."""

    def log_in(self, name: str, password: str) -> bool:
        """Returns True if the name leads to the user with this password."""

    def users(self) -> dict[str, str]:
        """Returns all names by their keys."""


class Program:
    """A region in a process of its own."""

    def __init__(self, stack: ExitStack, *command: str) -> None:
        pipe = subprocess.PIPE
        self._process: Any = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, cwd=ROOT)
        stack.enter_context(self._process)
        stack.callback(self._process.kill)

    def __getattr__(self, method: str) -> Any:
        def call(*arguments: object) -> Any:
            print(json.dumps([method, *arguments]), file=self._process.stdin, flush=True)
            answer = self._process.stdout.readline()
            assert answer, f"{method}{arguments} ended the program; see its standard error"
            return json.loads(answer)

        return call


class Base(orm.DeclarativeBase):
    pass


class User(Base):
    __tablename__ = "users"
    id: orm.Mapped[str] = orm.mapped_column(primary_key=True)
    is_active: orm.Mapped[bool] = orm.mapped_column(default=True)
    name: orm.Mapped[str] = unique_name("user", sa.String(99), condition=lambda row: row.is_active)


class WithSQLAlchemy:
    def __init__(self, engine: sa.Engine, names: NameStore, label: str) -> None:
        self.database = attach(engine, names, database=label)
        self._begin = orm.sessionmaker(engine).begin
        Base.metadata.create_all(engine)

    def fill(self, users: dict[str, str]) -> None:
        insert = sa.text("INSERT INTO users (id, name, is_active) VALUES (:id, :name, true)")
        with self._begin() as session:
            session.execute(insert, [{"id": key, "name": name} for key, name in users.items()])

    def sign_up(self, key: str, name: str) -> bool:
        try:
            with self._begin() as session:
                session.add(User(id=key, name=name))
        except NameRefused:
            return False
        return True

    def rename(self, key: str, name: str) -> None:
        with self._begin() as session:
            session.get_one(User, key).name = name

    def delete(self, key: str) -> None:
        with self._begin() as session:
            session.delete(session.get_one(User, key))

    def leave_and_return(self, key: str, name: str) -> None:
        for is_active in (False, True):
            with self._begin() as session:
                session.get_one(User, key).is_active = is_active

    def log_in(self, name: str, password: str) -> bool:
        with self._begin() as session:
            return self.database.get_by_name(session, User, name).id == password

    def users(self) -> dict[str, str]:
        with self._begin() as session:
            return {each.id: each.name for each in session.scalars(sa.select(User))}


class WithDocuments:
    def __init__(self, collection: Any, names: NameStore, label: str) -> None:
        from namestore.contrib.mongodb import MongoStore

        self._collection, store = collection, MongoStore(collection)
        self.names = UniqueNames(names, store, database=label, fields={"name": "user"})

    def fill(self, users: dict[str, str]) -> None:
        self._collection.insert_many({"_id": key, "name": name} for key, name in users.items())

    def sign_up(self, key: str, name: str) -> bool:
        try:
            self.names.create({"_id": key, "name": name})
        except NameRefused:
            return False
        return True

    def rename(self, key: str, name: str) -> None:
        self.names.set(key, name=name)

    def delete(self, key: str) -> None:
        self.names.delete(key)

    def leave_and_return(self, key: str, name: str) -> None:
        for value in (None, name):
            self.names.set(key, name=value)

    def log_in(self, name: str, password: str) -> bool:
        return (self.names.find(name=name) or {}).get("_id") == password

    def users(self) -> dict[str, str]:
        return {each["_id"]: each["name"] for each in self._collection.find()}
