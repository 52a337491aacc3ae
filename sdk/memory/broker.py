"""The in-memory broker's API for tests: its address, clock, fault injection and inspection."""

import asyncio
import itertools
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from types import TracebackType
from typing import Literal, Protocol, Self

from tallymq._base.clock import monotonic
from tallymq._base.compression import plain_body
from tallymq._base.settings import Settings, check_given_name
from tallymq._base.topics import QUEUES_MAX
from tallymq._base.transport import MEMORY, Transport
from tallymq._consume.received import message_of
from tallymq._transport.channel import Channels
from tallymq.exceptions import ConfigurationError, DecodeError
from tallymq.memory import faults
from tallymq.memory.channel import MemoryChannels
from tallymq.memory.core import Core
from tallymq.memory.state import State
from tallymq.proto import messaging_pb2
from tallymq.proto.broker_logic.encoding import delivery_message
from tallymq.proto.broker_logic.model import Transaction
from tallymq.proto.broker_logic.translation import delivery_of
from tallymq.proto.slices import Sliced
from tallymq.txn.model.answers import DeadLetterInfo
from tallymq.txn.model.outcomes import LeasedSpan
from tallymq.txn.model.types import TransactionState
from tallymq.txn.queries import lookup
from tallymq.types import Message

BYTES_MAX = 64 * 1024 * 1024
QUEUES = 4
PAGE = 1_000
POLL_S = 0.002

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
    """A message that a consumer group gave up on, with the number of attempts and the last reason.

    Example:
        for letter in broker.dead_letters("transfers", "bank-b"):
            print(letter.message.key, letter.attempts, letter.reason)
    """

    message: Message
    attempts: int
    reason: str


@dataclass(frozen=True, slots=True)
class KnownTransaction:
    """A transaction that the broker knows.

    A transaction larger than a frame (1,024 messages, 256 KiB) also has an entry for each further half batch, as on a
    cluster.

    Attributes:
        id: The transaction id.
        topic: The topic of its first message.
        state: "in doubt", "committed" or "rolled back".
        decided_by: "call", "check" followed by the producer that answered, or "coordinator" for a further half batch.
            Empty while in doubt.
        checks: How often it was checked.

    Example:
        assert broker.transactions()[0].decided_by == "call"
    """

    id: str
    topic: str
    state: Literal["in doubt", "committed", "rolled back"]
    decided_by: str
    checks: int


class Broker:
    """An in-process broker for tests. Its clock runs in real time and can be advanced.

    Args:
        name: Clients find the broker as memory://NAME. By default a name is generated.
        bytes_max: The storage limit. Further messages are rejected with `MemoryFull`.
        queues: The number of queues of a topic that is created on first use.
        make_topics: If false, topics must be created first, as on a cluster.
        check_after_s: When an undecided transaction is first checked, as the server's setting.
        orphan_after_s: How long after a producer disconnects its group is asked instead, as the server's setting.

    Raises:
        ConfigurationError: An argument is invalid, or the name is in use.

    Example:
        with Broker() as broker, Tally(broker.url) as tally:
            tally.publish("greetings", "hello")
            assert [message.text() for message in broker.messages("greetings")] == ["hello"]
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
            check_given_name(name, "Broker")
        _check_queues(queues)
        if bytes_max < 1:
            raise ConfigurationError(f"bytes_max is 1 or more, not {bytes_max}.")
        self.name = name or f"broker-{next(_numbers)}"
        state = State(bytes_max, round(check_after_s * 1_000), round(orphan_after_s * 1_000))
        self._core = Core(self.url, state, queues=queues, make_topics=make_topics)
        with _brokers_lock:
            if self.name in _brokers:
                raise ConfigurationError(f"There is a broker {self.name!r} already.", hint="Close it first.")
            _brokers[self.name] = self

    @property
    def url(self) -> str:
        """The address to pass to Tally or AsyncTally."""
        return MEMORY + self.name

    def channels(self) -> Channels:
        """Return the channels that connect one client to this broker. Internal."""
        return MemoryChannels(self._core)

    def now_ms(self) -> int:
        """Return the time of its clock in Unix milliseconds. Internal."""
        with self._core.locked():
            return self._core.state.now_ms

    def create_topic(self, name: str, queues: int = QUEUES, *, order: Literal["key"] | None = None) -> None:
        """Create a topic. Creating an identical one again has no effect.

        Args:
            name: The topic.
            queues: Its number of queues, 1 to 1,024.
            order: "key" for a key-ordered topic, as with `tallymq topic create --order key`.

        Raises:
            ConfigurationError: `queues` or `order` is invalid.
            Refused: IllegalName, or TopicExists if a different topic has this name.

        Example:
            broker.create_topic("transfers", queues=8, order="key")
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

        Example:
            broker.delete_topic("transfers")
        """
        self._core.delete_topic(name)

    # Time.

    def stop_clock(self) -> None:
        """Stop the clock, so that only `advance` moves it.

        Use it before asserting that a retry, check or delayed message has not happened yet. With the clock running,
        such an assertion fails on a slow machine.

        Example:
            broker.stop_clock()
            tally.publish("reminders", "wake up", delay=timedelta(minutes=1))
            assert broker.messages("reminders") == []
        """
        with self._core.locked():
            self._core.state.clock.stop()

    def advance(self, seconds: float) -> None:
        """Advance the clock and run what becomes due: checks, delayed messages, retries and lease expiry.

        Args:
            seconds: How far to advance.

        Raises:
            ConfigurationError: `seconds` is negative.

        Example:
            tally.publish("reminders", "wake up", delay=timedelta(minutes=1))
            broker.advance(61)
            assert len(broker.messages("reminders")) == 1
        """
        if seconds < 0:
            raise ConfigurationError("Time does not go back.")
        with self._core.locked():
            self._core.state.skip_ms(round(seconds * 1_000))

    def wait_until_idle(self, timeout_s: float = 10.0) -> None:
        """Wait until every request is answered and every delivered message is handled and acknowledged.

        It does not wait for delays, retries or checks that are not yet due. Use advance() for those.

        Args:
            timeout_s: The longest wait.

        Raises:
            TimeoutError: The broker did not become idle in time.
            ConfigurationError: It was called on a client's event loop. Await until_idle() there.

        Example:
            tally.publish("transfers", {"amount": 100})
            broker.wait_until_idle()
            assert balance() == 100
        """
        if self._core.is_own_loop():
            raise ConfigurationError("The loop of a client would wait for itself.", hint="await broker.until_idle()")
        self.advance(0)  # No timer notices a tick of frozen time.
        deadline = monotonic() + timeout_s
        while not self._core.is_idle():
            if monotonic() >= deadline:
                raise TimeoutError(self._busy(timeout_s))
            time.sleep(POLL_S)

    async def until_idle(self, timeout_s: float = 10.0) -> None:
        """The async form of `wait_until_idle`.

        Args:
            timeout_s: The longest wait.

        Raises:
            TimeoutError: The broker did not become idle in time.

        Example:
            await tally.publish("transfers", {"amount": 100})
            await broker.until_idle()
            assert await balance() == 100
        """
        self.advance(0)  # No timer notices a tick of frozen time.
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        while not self._core.is_idle():
            if loop.time() >= deadline:
                raise TimeoutError(self._busy(timeout_s))
            await asyncio.sleep(POLL_S)

    def _busy(self, timeout_s: float) -> str:
        with self._core.locked():
            asked, leased = self._core.checks.asked, self._core.consumers.leased()
        return f"Not idle after {timeout_s:g} s: {asked} checks unanswered, {leased} messages not acknowledged."

    # Faults.

    def crash_after(self, step: Literal["prepared", "database_commit"], *, times: int = 1) -> None:
        """Make the next transaction raise `SimulatedCrash` after a step, and send nothing more for it.

        The check resolves the transaction after `check_after_s`.

        Args:
            step: "prepared": the half messages are stored, but the database has not committed. "database_commit": the
                database has committed, but the broker was not told.
            times: How many transactions crash.

        Raises:
            ConfigurationError: The step is unknown, or `times` is below 1.

        Example:
            broker.crash_after("database_commit")
            with pytest.raises(SimulatedCrash):
                transfer(tally)
            broker.advance(10)
        """
        self._arm(step, faults.STEPS, times)

    def lose_reply(self, kind: Literal["publish", "prepare", "commit", "rollback"], *, times: int = 1) -> None:
        """Break the connection after the next request of a kind is stored, before it is answered.

        Args:
            kind: The kind of request.
            times: How many replies are lost.

        Raises:
            ConfigurationError: The kind is unknown, or `times` is below 1.

        Example:
            broker.lose_reply("publish")
            tally.publish("greetings", "hello")
            assert len(broker.messages("greetings")) == 1
        """
        self._arm(kind, faults.REPLIES, times)

    def deliver_twice(self, *, times: int = 1) -> None:
        """Drop the next acknowledgement, so that its message is delivered again as the next attempt.

        Args:
            times: How many acknowledgements are dropped.

        Raises:
            ConfigurationError: `times` is below 1.

        Example:
            broker.deliver_twice()
            tally.publish("transfers", {"amount": 100})
            broker.wait_until_idle()
            assert balance() == 100
        """
        self._arm(faults.TWICE, (faults.TWICE,), times)

    def _arm(self, what: str, allowed: tuple[str, ...], times: int) -> None:
        with self._core.locked():
            self._core.state.faults.arm(what, allowed, times)

    @contextmanager
    def unreachable(self) -> Iterator[None]:
        """Break all connections, and refuse new ones until the block ends.

        Example:
            with broker.unreachable(), pytest.raises(Unavailable):
                tally.publish("greetings", "hello", timeout_s=0.1)
        """
        self._core.set_reachable(reachable=False)
        try:
            yield
        finally:
            self._core.set_reachable(reachable=True)

    # Inspection.

    def messages(self, topic: str) -> list[Message]:
        """List a topic's visible messages, consumed or not.

        Args:
            topic: The topic.

        Returns:
            The messages by queue and offset, with an `attempt` of 0. Empty for an unknown topic.

        Example:
            assert [message.json() for message in broker.messages("transfers")] == [{"amount": 100}]
        """
        found: list[Message] = []
        with self._core.locked():
            for queue in range(self._core.state.queue_count(topic)):
                view = self._core.state.shard.view
                info = lookup.queue(view, topic, queue)
                for offset in range(info.first_offset, info.next_offset, PAGE) if info else ():
                    for span in lookup.browse(view, topic, queue, offset, PAGE):
                        found += self._messages(span)
        return found

    def transactions(self) -> list[KnownTransaction]:
        """Return all known transactions, oldest first. Each is forgotten an hour after its decision.

        Example:
            assert [each.state for each in broker.transactions()] == ["committed"]
        """
        shard = self._core.state.shard
        with self._core.locked():
            return [_known(shard.transaction(half, record)) for half, record in shard.transactions()]

    def in_doubt(self) -> list[str]:
        """Return the ids of the undecided transactions, oldest first.

        Example:
            half = tally.prepare("transfers", {"amount": 100})
            assert broker.in_doubt() == [half.id]
        """
        return [each.id for each in self.transactions() if each.state == "in doubt"]

    def dead_letters(self, topic: str, group: str) -> list[DeadLetter]:
        """List a consumer group's dead letters.

        Args:
            topic: The topic.
            group: The consumer group.

        Returns:
            The dead letters by queue and offset.

        Example:
            assert broker.dead_letters("transfers", "bank-b") == []
        """
        found: list[DeadLetter] = []
        view = self._core.state.shard.view
        with self._core.locked():
            for queue in range(self._core.state.queue_count(topic)):
                after = -1
                while letters := lookup.dead_letters(view, group, topic, queue, after, PAGE):
                    after = letters[-1].offset
                    for letter in letters:
                        messages = self._messages(_as_span(letter))
                        found += [DeadLetter(each, letter.attempts, letter.reason) for each in messages]
        return found

    def _messages(self, span: LeasedSpan) -> list[Message]:
        stored = delivery_message(delivery_of(span, Sliced(self._core.state.shard.read(span.reference))))
        delivery = messaging_pb2.Delivery.FromString(stored.SerializeToString())
        return [
            replace(message_of(delivery, number, record), body=_body(record))
            for number, record in enumerate(delivery.records.records)
        ]

    def close(self) -> None:
        """Release the name and disconnect all clients. Idempotent.

        Example:
            tallymq.memory.broker("shop").close()
        """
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
    """Return the broker at memory://NAME, creating it if needed. It lives until it is closed.

    Args:
        name: The broker's name.

    Raises:
        ConfigurationError: The name is invalid.

    Example:
        with Tally("memory://shop") as tally:
            tally.publish("greetings", "hello")
            assert len(tallymq.memory.broker("shop").messages("greetings")) == 1
    """
    check_given_name(name, "Broker")
    with _brokers_lock:
        return _brokers.get(name) or Broker(name)


def broker_of(client: _Client) -> Broker:
    """Return a client's in-memory broker, including the private one of `Tally("memory://")`.

    Args:
        client: A Tally or AsyncTally.

    Raises:
        ConfigurationError: The client is connected to a cluster.

    Example:
        broker_of(tally).wait_until_idle()
    """
    found = client.settings.transport.owner
    if not isinstance(found, Broker):
        raise ConfigurationError("This client uses a cluster, not a broker in memory.", hint=f"Use {MEMORY}.")
    return found


def transport_at(url: str) -> Transport:
    """Return the transport to the broker named in an address, or to a new private one if the address has no name."""
    name = url.removeprefix(MEMORY).rstrip("/")
    found = broker(name) if name else Broker()
    if not name:
        with _brokers_lock:
            # Unregister it, so that it lives only as long as its client.
            del _brokers[found.name]
    return Transport(
        (found.url,),
        found.channels,
        found.now_ms,
        skipped_ms=found._core.state.clock.skipped_ms,
        owner=found,
        has_nodes=False,
        lingers=False,  # A test may inspect the broker, or advance its clock, as soon as a call returns.
        creates_on_lookup=True,
        identifies_database=False,  # A test's database may be private to one connection.
        waits_for_probes=True,  # A test must not depend on the speed of its machine.
    )


def _check_queues(queues: int) -> None:
    if not 1 <= queues <= QUEUES_MAX:
        raise ConfigurationError(f"queues is 1 to {QUEUES_MAX}, not {queues}.")


def _known(found: Transaction) -> KnownTransaction:
    return KnownTransaction(
        id=found.transaction_id.hex(),
        topic=found.half.topic,
        state=_STATES[found.state],
        decided_by="" if found.decision is None else found.decision.decided_by,
        checks=found.half.checks,
    )


def _as_span(letter: DeadLetterInfo) -> LeasedSpan:
    """Return a dead letter as if it were delivered once more."""
    return LeasedSpan(
        topic=letter.topic,
        queue=letter.queue,
        first_offset=letter.offset,
        count=1,
        attempt=letter.attempts,
        lease=0,
        lease_until_ms=0,
        reference=letter.reference,
        selected=1 << letter.record,
        instance=letter.instance,
        sequence=letter.sequence,
        first_position=letter.position - letter.record,
        visible_ms=letter.time_ms,
    )


def _body(record: messaging_pb2.Record) -> bytes:
    try:
        return plain_body(record)
    except DecodeError:
        # This may be why it is a dead letter, so show the test the raw body.
        return record.body
