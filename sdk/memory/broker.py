"""The broker as a test holds it: its address, its clock, its faults, and what has become of everything."""

from __future__ import annotations

import asyncio
import itertools
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from types import TracebackType
from typing import Literal, Protocol, Self

from tallymq._base.compression import plain_body
from tallymq._base.records import check_name, message_id
from tallymq._base.settings import MEMORY, Settings
from tallymq._consume.received import message_of
from tallymq._transport.channel import Channels
from tallymq.exceptions import ConfigurationError, DecodeError, Refused
from tallymq.memory import faults, words
from tallymq.memory.channel import MemoryChannels
from tallymq.memory.core import Core
from tallymq.proto import frames_pb2, messaging_pb2
from tallymq.txn.model.answers import HalfInfo
from tallymq.txn.model.bits import numbers
from tallymq.txn.model.types import TransactionState
from tallymq.txn.queries import lookup
from tallymq.types import Message

BYTES_MAX = 64 * 1024 * 1024
QUEUES = 4
QUEUES_MAX = 1_024
PAGE = 1_000
LOOK_S = 0.002

_STATES: dict[TransactionState, Literal["in doubt", "committed", "rolled back"]] = {
    TransactionState.IN_DOUBT: "in doubt",
    TransactionState.COMMITTED: "committed",
    TransactionState.ROLLED_BACK: "rolled back",
}
_brokers: dict[str, Broker] = {}
_brokers_lock = threading.RLock()
_numbers = itertools.count(1)


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """A message given up, as its last attempt was, with the reason."""

    message: Message
    attempts: int
    reason: str


@dataclass(frozen=True, slots=True)
class KnownTransaction:
    """What became of a half message. `decided_by` is "call" or "check", empty while in doubt; `checks` were asked.

    A transaction larger than a frame (1,024 messages, 256 KiB) has one for each further half batch too, as on a
    service; these are decided by "coordinator".
    """

    id: str
    topic: str
    state: Literal["in doubt", "committed", "rolled back"]
    decided_by: str
    checks: int


class Broker:
    """A broker in this process. `url` is for Tally and AsyncTally; with a name other clients find it by that.

    `bytes_max` bounds what it holds; more is refused with MemoryFull. A topic is made when first used, with `queues`
    queues, unless `make_topics` is false: then as on a service, where one that was not made is unknown.
    `check_after_s` and `orphan_after_s` are the service's settings. Its clock goes as fast as any and can be moved.
    """

    def __init__(
        self,
        name: str = "",
        *,
        bytes_max: int = BYTES_MAX,
        queues: int = QUEUES,
        make_topics: bool = True,
        check_after_s: float = 6.0,
        orphan_after_s: float = 3.0,
    ) -> None:
        if name:
            _check_broker_name(name)
        _check_queues(queues)
        if bytes_max < 1:
            raise ConfigurationError(f"bytes_max is 1 or more, not {bytes_max}.")
        self.name = name or f"broker-{next(_numbers)}"
        self._core = Core(
            self.url,
            bytes_max=bytes_max,
            queues=queues,
            make_topics=make_topics,
            check_after_ms=round(check_after_s * 1_000),
            orphan_after_ms=round(orphan_after_s * 1_000),
        )
        with _brokers_lock:
            if self.name in _brokers:
                raise ConfigurationError(f"There is a broker {self.name!r} already.", hint="Close it first.")
            _brokers[self.name] = self

    @property
    def url(self) -> str:
        """What to give Tally or AsyncTally."""
        return MEMORY + self.name

    def channels(self) -> Channels:
        """Return what a client of this broker speaks through."""
        return MemoryChannels(self._core)

    def create_topic(self, name: str, queues: int = QUEUES, *, order: Literal["key"] | None = None) -> None:
        """Make a topic. One that exists with as many queues is left. Raises IllegalName, TopicExists.

        `order="key"`: as `tallymq topic create --order key`.
        """
        _check_queues(queues)
        if order not in (None, "key"):
            raise ConfigurationError(f"There is no order {order!r}.", hint='Use "key", or None.')
        self._core.create_topic(name, queues, ordered_by_key=order == "key")

    def delete_topic(self, name: str) -> None:
        """Delete a topic with its messages and dead letters, as `tallymq topic delete` does.

        A broker that makes topics on demand makes it again as soon as a client asks for it.

        Args:
            name: The topic.

        Raises:
            UnknownTopic: There is no such topic.
            TallyError: TOPIC_IN_DOUBT, while one of its transactions is in doubt. Nothing was deleted.
        """
        self._core.delete_topic(name)

    # Time.

    def advance(self, seconds: float) -> None:
        """Move the clock ahead and do what is due by then: checks, delayed messages, retries, ends of leases."""
        if seconds < 0:
            raise ConfigurationError("Time does not go back.")
        self._core.advance(seconds)

    def wait_until_idle(self, timeout_s: float = 10.0) -> None:
        """Wait until nothing is under way: all that was sent is answered, all delivered is handled and acknowledged.

        What waits for its time (a delay, a retry, a check) is not under way; advance() is for that. Raises
        TimeoutError, and ConfigurationError on a client's own loop: there, await until_idle().
        """
        if self._core.is_own_loop():
            raise ConfigurationError("The loop of a client would wait for itself.", hint="await broker.until_idle()")
        deadline = time.monotonic() + timeout_s
        while not self._core.is_idle():
            if time.monotonic() >= deadline:
                raise TimeoutError(self._busy(timeout_s))
            time.sleep(LOOK_S)

    async def until_idle(self, timeout_s: float = 10.0) -> None:
        """Wait as wait_until_idle() does, on a loop."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        while not self._core.is_idle():
            if loop.time() >= deadline:
                raise TimeoutError(self._busy(timeout_s))
            await asyncio.sleep(LOOK_S)

    def _busy(self, timeout_s: float) -> str:
        with self._core.turn():
            asked, leased = self._core.checks.asked, self._core.consumers.leased()
        return f"Not idle after {timeout_s:g} s: {asked} checks unanswered, {leased} messages not acknowledged."

    # Faults.

    def crash_after(self, step: Literal["prepared", "database_commit"], *, times: int = 1) -> None:
        """Let the next transaction raise SimulatedCrash behind this step, and nothing be sent for it any more.

        "prepared": its half messages are stored, the database has not committed. "database_commit": it has, and the
        service was not told. What became of it is found by the check, after `check_after_s`.
        """
        self._arm(step, faults.STEPS, times)

    def lose_reply(self, kind: Literal["publish", "prepare", "commit", "rollback"], *, times: int = 1) -> None:
        """Let the connection break when the next frame of this kind was stored, and before it is answered."""
        self._arm(kind, faults.REPLIES, times)

    def deliver_twice(self, *, times: int = 1) -> None:
        """Let the next acknowledgement come too late: its message is delivered again, as the next attempt."""
        self._arm(faults.TWICE, (faults.TWICE,), times)

    def _arm(self, what: str, allowed: tuple[str, ...], times: int) -> None:
        with self._core.turn():
            self._core.state.faults.arm(what, allowed, times)

    @contextmanager
    def unreachable(self) -> Iterator[None]:
        """Break all connections and take none within the block."""
        self._core.set_reachable(reachable=False)
        try:
            yield
        finally:
            self._core.set_reachable(reachable=True)

    # What has become of everything.

    def messages(self, topic: str) -> list[Message]:
        """Return the visible messages of a topic, by queue and offset, whoever has had them; `attempt` is 0."""
        found: list[Message] = []
        with self._core.turn():
            for queue in range(self._core.state.queue_count(topic)):
                offset = 0
                while pieces := lookup.browse(self._core.state.shard.view, topic, queue, offset, PAGE):
                    offset = pieces[-1].first_offset + pieces[-1].count
                    for piece in pieces:
                        found += _messages(words.delivery(piece, self._core.state.shard.read(piece.reference)))
        return found

    def transactions(self) -> list[KnownTransaction]:
        """Return every transaction that is remembered (an hour after its decision), oldest first."""
        found: list[KnownTransaction] = []
        after = (0, 0)
        with self._core.turn():
            while page := lookup.halves(self._core.state.shard.view, after, False, PAGE):
                after = (page[-1].index, page[-1].batch)
                for half in page:
                    # Of one over several messages the first.
                    found += [_known(half, bit) for bit in numbers(half.transactions)]
        return found

    def in_doubt(self) -> list[str]:
        """Return the ids of the transactions that nobody has decided, oldest first."""
        return [each.id for each in self.transactions() if each.state == "in doubt"]

    def dead_letters(self, topic: str, group: str) -> list[DeadLetter]:
        """Return what a consumer group has given up of a topic, by queue and offset."""
        found: list[DeadLetter] = []
        view = self._core.state.shard.view
        with self._core.turn():
            for queue in range(self._core.state.queue_count(topic)):
                after = -1
                while letters := lookup.dead_letters(view, group, topic, queue, after, PAGE):
                    after = letters[-1].offset
                    for letter in letters:
                        delivery = words.dead_letter(letter, self._core.state.shard.read(letter.reference))
                        found += [DeadLetter(each, letter.attempts, letter.reason) for each in _messages(delivery)]
        return found

    def close(self) -> None:
        """Forget the name. Clients that are still open find nobody any more. Idempotent."""
        with _brokers_lock:
            if _brokers.get(self.name) is self:
                del _brokers[self.name]
        self._core.set_reachable(reachable=False)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


class _Client(Protocol):
    settings: Settings


def broker(name: str) -> Broker:
    """Return the broker of this name, made if there is none: the one of memory://NAME. It lives until closed."""
    _check_broker_name(name)
    with _brokers_lock:
        return _brokers.get(name) or Broker(name)


def broker_of(client: _Client) -> Broker:
    """Return the broker of a Tally or AsyncTally, a private one too. Raises ConfigurationError if it has none."""
    found = client.settings.broker
    if not isinstance(found, Broker):
        raise ConfigurationError("This client is of a service, not of a broker in memory.", hint=f"Use {MEMORY}.")
    return found


def broker_at(url: str) -> Broker:
    """Return the broker of an address: of that name, or, where there is none, one that nobody else can find."""
    name = url.removeprefix(MEMORY).rstrip("/")
    if name:
        return broker(name)
    private = Broker()
    with _brokers_lock:
        # It lives as long as its client.
        del _brokers[private.name]
    return private


def _check_broker_name(name: str) -> None:
    try:
        check_name(name, "Broker")
    except Refused as error:
        raise ConfigurationError(error.message, hint=error.hint) from error


def _check_queues(queues: int) -> None:
    if not 1 <= queues <= QUEUES_MAX:
        raise ConfigurationError(f"queues is 1 to {QUEUES_MAX}, not {queues}.")


def _known(half: HalfInfo, bit: int) -> KnownTransaction:
    decided = next((each for each in half.decisions if each.bits >> bit & 1), None)
    return KnownTransaction(
        id=message_id(half.instance, half.sequence, half.first_position + bit),
        topic=half.topic,
        state=_STATES[half.state(bit)],
        decided_by="" if decided is None else decided.decided_by,
        checks=half.checks,
    )


def _messages(stored: frames_pb2.Delivery) -> list[Message]:
    delivery = messaging_pb2.Delivery.FromString(stored.SerializeToString())
    return [
        replace(message_of(delivery, number, record), body=_body(record))
        for number, record in enumerate(delivery.records.records)
    ]


def _body(record: messaging_pb2.Record) -> bytes:
    try:
        return plain_body(record)
    except DecodeError:
        # Perhaps why it is a dead letter: the test is to see it.
        return record.body
