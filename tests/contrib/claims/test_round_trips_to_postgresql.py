"""How often a write of each framework waits for PostgreSQL, with BEGIN and COMMIT."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest
import sqlalchemy as sa
from django.db import connections
from django.test.utils import CaptureQueriesContext

from namestore.client.backlog import REPORTED_MIN
from namestore.contrib._claims import TABLE
from namestore.testing import MemoryStore
from tests.contrib.claims import django_site
from tests.contrib.claims.databases import Databases
from tests.contrib.claims.django_site.models import Ticket
from tests.contrib.claims.pages import Page, Site
from tests.contrib.claims.test_labels import rename
from tests.support.late_settles import LateSettles, late_settles

pytestmark = [pytest.mark.slow, pytest.mark.full]


@pytest.fixture
def url(databases: Databases) -> str:
    return databases.shared("postgresql", __name__)


@pytest.fixture
def late(namestore: MemoryStore) -> Iterator[LateSettles]:
    """Makes the client settle sign-ups in the background, as outside tests."""
    with late_settles(namestore) as made:
        yield made


def test_django(url: str, late: LateSettles, stack: ExitStack) -> None:
    django_site.connect("default", url)
    stack.callback(connections.close_all)
    django_site.create_tables("default")

    def round_trips(write: Callable[[], object]) -> int:
        with CaptureQueriesContext(connections["default"]) as statements:
            write()
        late.let_go()
        return len(statements)

    def change(old: str, new: str) -> None:
        ticket = Ticket.objects.get(code=old)
        ticket.code = new
        ticket.save()

    round_trips(lambda: Ticket.objects.create(tenant=1, code="first"))  # which notes the column
    assert round_trips(lambda: Ticket.objects.create(tenant=1, code="old")) == 7
    assert round_trips(lambda: change("old", "new")) == 9
    assert round_trips(lambda: change("new", "new")) == 6
    assert round_trips(lambda: Ticket.objects.get(code="new").delete()) == 9


def test_sqlalchemy(url: str, namestore: MemoryStore, late: LateSettles, stack: ExitStack) -> None:
    site, sent = Site(url, namestore, stack), []
    for event in ("begin", "before_cursor_execute", "commit", "rollback"):
        sa.event.listen(site.engine, event, lambda *_, event=event: sent.append(event))

    def round_trips_and_commits(write: Callable[[], object]) -> tuple[int, int]:
        sent.clear()
        write()
        late.let_go()
        return len(sent), sent.count("commit")

    def delete(name: str) -> None:
        session = site.begin()
        session.delete(session.scalars(sa.select(Page).filter_by(name=name)).one())
        session.commit()

    round_trips_and_commits(lambda: site.begin(Page(name="first")).commit())
    assert round_trips_and_commits(lambda: site.begin(Page(name="old")).commit()) == (9, 2)
    assert round_trips_and_commits(lambda: rename(site, "old", "new")) == (11, 2)
    assert round_trips_and_commits(lambda: delete("new")) == (11, 2)
    assert site.held() == ["page:first"]


def test_renames_delete_their_ids_together(
    url: str, namestore: MemoryStore, late: LateSettles, stack: ExitStack
) -> None:
    site = Site(url, namestore, stack)
    site.begin(Page(name="1")).commit()
    late.let_go()
    ids_in_table = []
    for number in range(1, REPORTED_MIN):
        rename(site, str(number), str(number + 1))
        with site.begin() as session:
            ids_in_table.append(
                session.query(sa.func.count()).select_from(sa.table(TABLE)).scalar()
            )
    assert ids_in_table == [*range(2, REPORTED_MIN), 0]
