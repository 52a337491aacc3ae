"""A history indexed by queue, group, transaction and topic, for the checkers."""

from collections import defaultdict
from collections.abc import Iterable

import msgspec

from tests.workloads.history import (
    Acknowledge,
    Blocked,
    Calm,
    Check,
    Decide,
    Decision,
    Deliver,
    Drained,
    History,
    Log,
    Message,
    Outcome,
    Prepare,
    Publish,
    Record,
    Reset,
    Stand,
    Topic,
)

Queue = tuple[str, int]
"""Topic and queue number."""

GroupPosition = tuple[str, str, int]
"""Group, topic and queue number."""


class Anomaly(msgspec.Struct, frozen=True):
    """One violation found in a history."""

    kind: str
    text: str


class Transaction:
    """What is known of one transaction."""

    def __init__(self) -> None:
        self.prepares: list[Prepare] = []
        self.decides: list[Decide] = []
        self.checks: list[Check] = []

    def outcomes(self) -> set[Decision]:
        """Return every outcome that was reported to a client."""
        told = {decide.wanted for decide in self.decides if decide.outcome is Outcome.OK}
        return told | {decide.found for decide in self.decides if decide.found is not None}

    def may_be(self, decision: Decision) -> bool:
        """Return whether a client requested this decision and did not get a definite rejection."""
        return any(one.wanted is decision and one.outcome is not Outcome.REFUSED for one in self.decides)

    def messages(self) -> dict[str, Message]:
        """Return its messages by id."""
        return {message.id: message for prepare in self.prepares for message in prepare.messages}


class Seen:
    """The events of a history, indexed by subject."""

    def __init__(self, events: Iterable[History]) -> None:
        self.events = list(events)
        self.publishes: list[Publish] = []
        self.sent: dict[str, Message] = {}
        self.transactions: defaultdict[str, Transaction] = defaultdict(Transaction)
        self.deliveries: defaultdict[GroupPosition, list[Deliver]] = defaultdict(list)
        self.acknowledges: defaultdict[GroupPosition, list[Acknowledge]] = defaultdict(list)
        self.stands: defaultdict[GroupPosition, list[Stand]] = defaultdict(list)
        self.resets: defaultdict[GroupPosition, list[Reset]] = defaultdict(list)
        self.drained: set[GroupPosition] = set()
        self.logs: dict[Queue, Log] = {}
        self.calms: list[Calm] = []
        self.blocked = [event for event in self.events if isinstance(event, Blocked)]
        self.topics: defaultdict[str, list[Topic]] = defaultdict(list)
        for event in self.events:
            self._sort(event)
        self.at: dict[Queue, dict[int, Record]] = {
            queue: {record.offset: record for record in log.records} for queue, log in self.logs.items()
        }

    def _sort(self, event: History) -> None:
        match event:
            case Publish():
                self.publishes.append(event)
                self.sent.update({message.id: message for message in event.messages})
            case Prepare() | Decide() | Check():
                self._sort_transaction(event)
            case Deliver() | Acknowledge() | Stand() | Drained():
                self._sort_group(event)
            case Reset():
                self.resets[event.group, event.topic, event.queue].append(event)
            case Log():
                self.logs[(event.topic, event.queue)] = event
            case Calm():
                self.calms.append(event)
            case Topic():
                self.topics[event.name].append(event)

    def _sort_transaction(self, event: Prepare | Decide | Check) -> None:
        transaction = self.transactions[event.transaction]
        match event:
            case Prepare():
                transaction.prepares.append(event)
                self.sent.update({message.id: message for message in event.messages})
            case Decide():
                transaction.decides.append(event)
            case Check():
                transaction.checks.append(event)

    def _sort_group(self, event: Deliver | Acknowledge | Stand | Drained) -> None:
        seat = (event.group, event.topic, event.queue)
        match event:
            case Deliver():
                self.deliveries[seat].append(event)
            case Acknowledge():
                self.acknowledges[seat].append(event)
            case Stand():
                self.stands[seat].append(event)
            case Drained():
                self.drained.add(seat)

    def sightings(self) -> Iterable[tuple[Queue, Record, str]]:
        """Yield every observed record, with its queue and a description of where it was seen."""
        for queue, log in self.logs.items():
            for record in log.records:
                yield queue, record, "at the end"
        for (group, topic, number), deliveries in self.deliveries.items():
            for delivery in deliveries:
                for record in delivery.records:
                    yield (topic, number), record, f"delivered to {delivery.client} of {group}"

    def visible_ids(self) -> set[str]:
        """Return the IDs of all observed messages."""
        return {record.id for _, record, _ in self.sightings()}
