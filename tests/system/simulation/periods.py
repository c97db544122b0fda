"""Divides the changes of a run into *periods*, in each of which one owner has had one name."""

from collections import defaultdict
from dataclasses import dataclass, field

from tests.system.simulation.names_model import ENDS, Happened, Ledger


@dataclass
class Period:
    """One owner's part of a holding.

    Attributes:
        since: The revision at which the holding began.
        is_rolled_back: Whether the holding was only claimed, and all its claims have rolled back.
        events: The events that show this owner.
        end: The event that has ended the period; for a hand-over, that shows the next owner.
    """

    name: str
    owner: str
    since: int
    is_rolled_back: bool
    events: list[Happened] = field(default_factory=list)
    end: Happened | None = None

    def has_ended_unconfirmed(self, index: int) -> bool:
        """Whether it has ended by a log index, as a rolled-back claim or as a reservation."""
        if self.end is None or self.end.index > index:
            return False
        return self.is_rolled_back or bool(self.end.holding and self.end.holding.expire_ms)


class Periods:
    """All periods of a run. One that an erasure has ended has no `end`.

    Attributes:
        of_name: The periods of each name, oldest first.
        of_event: By the revision of each event, the period whose owner it shows.
    """

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self.of_name: dict[str, list[Period]] = defaultdict(list)
        self.of_event: dict[int, Period] = {}
        latest: dict[int, Period] = {}  # by the first revision of each holding
        for event in ledger.happened:
            if event.holding is None:
                continue
            if event.kind == "HANDED_OVER":
                latest.pop(event.since).end = event
            if event.since not in latest:
                is_rolled_back = event.since in ledger.model.rolled_back
                period = Period(event.subject, event.holding.owner, event.since, is_rolled_back)
                latest[event.since] = period
                self.of_name[event.subject].append(period)
            period = self.of_event[event.revision] = latest[event.since]
            period.events.append(event)
            if event.kind in ENDS:
                period.end = event

    def that_must_go(self, name: str, erased_owner: str, start: int, end: int) -> list[Period]:
        """Returns the periods of one of its names that an erasure between two indexes must remove.

        They have ended unconfirmed before it. Their owners have had no part in a holding of the
        name that a stranger has confirmed, and have not held, shared or claimed it meanwhile.
        """
        of_others = [
            period
            for period in self.of_name[name]
            if period.owner != erased_owner and period.events[0].index <= end
        ]
        staying = {period.since for period in of_others if not period.has_ended_unconfirmed(start)}
        spared = {period.owner for period in of_others if period.since in staying}
        return [
            period
            for period in of_others
            if period.owner not in spared
            and self._ledger.last_present.get((name, period.owner), 0) <= start
        ]
