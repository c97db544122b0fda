"""A small site on SQLAlchemy, for tests in which several transactions meet."""

from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, suppress
from typing import Any, ClassVar
from uuid import UUID, uuid4

import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from namestore.contrib.sqlalchemy import attach, unique_name, unique_slug
from namestore.errors import NameRefused
from namestore.testing import MemoryStore


class Base(DeclarativeBase):
    # mysql-connector-python cannot send the UUIDs of MariaDB.
    type_annotation_map: ClassVar[dict[Any, Any]] = {UUID: sa.Uuid(native_uuid=False)}


class Page(Base):
    __tablename__ = "pages"
    id: Mapped[UUID] = mapped_column(primary_key=True, default=uuid4)
    name: Mapped[str | None] = unique_name("page", sa.String(30), unique=False)


class Post(Base):
    __tablename__ = "articles"  # other tests have other posts, in the same server
    id: Mapped[UUID] = mapped_column(primary_key=True, default=uuid4)
    slug: Mapped[str] = unique_slug("post", sa.String(30), populate_from="title")
    title = "Hello"


class Site:
    """An attached engine. Its sessions stay open until the test ends."""

    def __init__(self, url: str, names: MemoryStore, stack: ExitStack, **options: Any) -> None:
        self.names, self._stack = names, stack
        self.engine = sa.create_engine(url, **options)
        stack.callback(self.engine.dispose)
        Base.metadata.create_all(self.engine)
        self.database = attach(self.engine, names, database="eu")
        self._threads = stack.enter_context(ThreadPoolExecutor())

    def begin(self, *rows: Any) -> Session:
        session = self._stack.enter_context(Session(self.engine))
        session.add_all(rows)
        session.flush()
        return session

    def crash(self, *rows: Any) -> None:
        """Writes rows, and rolls back without settling their claims."""
        with self.engine.connect() as connection, connection.begin() as outer:
            with Session(connection) as session, session.begin():
                session.add_all(rows)
            outer.rollback()

    def commit_later(self, session: Session, name: str) -> Future[bool]:
        """Adds a page in another thread. The result is False if its name is refused."""

        def commit() -> bool:
            with session, suppress(NameRefused):
                session.add(Page(name=name))
                session.commit()
                return True
            return False

        return self._threads.submit(commit)

    def held(self) -> list[str]:
        return [record.name + "?" * record.pending for record in self.names.list()]
