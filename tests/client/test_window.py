"""How many names a client keeps in progress, against a node that is only a formula."""

import pytest

from namestore.client.transport.window import Window

CAPACITY = 1000  # names per second


def rush(windows: list[Window], seconds: float, distance: float = 0.01) -> float:
    """Lets clients fill their windows again and again. Returns the last round trip."""
    now = 0.0
    while now < seconds:
        took = distance + sum(window.names for window in windows) / CAPACITY
        now += took
        for window in windows:
            window.note_batch(now, took, window.names, is_busy=True)
    return took


def after_one_call(distance: float = 0.01) -> Window:
    window = Window()
    window.note_batch(0, distance, 1, is_busy=False)
    return window


@pytest.mark.parametrize("distance", (0.01, 0.9))
@pytest.mark.parametrize("clients", (1, 16, 200))
def test_the_queue_stays_short_however_long_the_rush(clients: int, distance: float) -> None:
    windows = [after_one_call(distance) for _ in range(clients)]
    assert 0.4 < rush(windows, 600, distance) - distance < 1.3


def test_clients_that_arrive_in_a_rush_keep_the_queue_short() -> None:
    assert rush([Window() for _ in range(16)], 30) < 0.7


def test_clients_end_with_similar_shares() -> None:
    windows = [after_one_call() for _ in range(8)]
    windows[0].names, windows[1].names = 2000, 1
    rush(windows, 60)
    assert windows[0].names < 3 * windows[1].names


def test_single_calls_do_not_open_the_window() -> None:
    assert after_one_call().names == Window().names


def test_the_window_opens_after_a_rush_even_if_answers_stay_slow() -> None:
    windows = [after_one_call() for _ in range(200)]
    rush(windows, 120)
    window = windows[0]
    assert window.names < 10
    for now in range(122, 132, 2):
        window.note_batch(now, 2.0, window.names, is_busy=False)
    assert window.names > 2000
    assert window.is_far


def test_a_queue_is_not_taken_for_distance() -> None:
    window = after_one_call(0.2)
    assert window.is_far
    window.note_batch(1, 0.6, 100, is_busy=False)
    assert not window.is_far
