"""An agent warns while its database has a second running server."""

from datetime import UTC, datetime, timedelta
from unittest.mock import Mock

from namestore.admin import Sighting
from namestore.contrib.protect.settler import Settler

NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)
TOMORROW = NOON + timedelta(days=1)


def warns_after(*sweeps: dict[str, datetime]) -> bool:
    """Each sweep of db/own learns when the registry has last seen each server."""
    settler = Settler(Mock(), Mock(), sweep_seconds=5)
    for times in sweeps:
        servers = [Sighting(server, "", time) for server, time in times.items()]
        settler._note_rivals(Mock(servers=servers, last_sweep=times["db/own"]), "db/own")
    return bool(settler.rivalry)


def test_a_running_server_is_noticed_after_the_time_was_set_back() -> None:
    assert warns_after({"db/own": TOMORROW}, {"db/own": NOON, "db/copy": NOON})


def test_a_stopped_server_with_a_date_in_the_future_causes_no_warning() -> None:
    later = NOON + timedelta(seconds=5)
    assert not warns_after(
        {"db/own": NOON, "db/old": TOMORROW}, {"db/own": later, "db/old": TOMORROW}
    )
