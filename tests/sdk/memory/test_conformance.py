"""The in-memory broker and a real node give the same outcomes for the same flows."""

import asyncio
import gc
import sqlite3
import threading
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import aiosqlite
import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session, sessionmaker

from tallymq import (
    AlreadyCommitted,
    AlreadyRolledBack,
    AsyncTally,
    Decision,
    HalfMessage,
    Message,
    Reject,
    Retry,
    RetryLater,
    Tally,
    TallyError,
    Unavailable,
    UnknownTopic,
)
from tallymq.exceptions import refusal_error
from tests.support.sdk.banks import Bank, ask, balance
from tests.support.sdk.brokers import Place
from tests.support.waiting import until, wait_for

pytestmark = pytest.mark.sample(1, rest="long")

LONG_S = 40.0


class ChangedMindError(Exception):
    """An error raised by application code."""


def received(backend: Place, backend_topic: str, count: int) -> list[Message]:
    """Return the first messages of a topic, as a new consumer receives them one at a time."""
    got: list[Message] = []
    with Tally(backend.url) as reader:
        reader.consumer(backend_topic, group="reader", concurrency=1)(got.append)
        reader.start()
        wait_for(f"{count} messages", lambda: len(got) >= count)
    return got


def in_time(backend: Place, what: str, look: Callable[[], object]) -> None:
    """Wait for a condition, advancing the clock if it is movable."""

    def moved() -> object:
        found = look()
        if not found:
            backend.pass_time(1.0)
        return found

    wait_for(what, moved)


def test_a_message_arrives_unchanged_with_its_queue_and_offset(backend: Place, backend_topic: str) -> None:
    with Tally(backend.url, group="shop") as tally:
        receipts = [
            tally.publish(backend_topic, {"n": n}, key="one", tag="t", keys=["a", "b"], headers={"h": "v"}, priority=3)
            for n in range(5)
        ]
        text_receipt = tally.publish(backend_topic, "text", key="one")
    assert [receipt.offset for receipt in receipts] == [0, 1, 2, 3, 4]
    assert len({receipt.queue for receipt in receipts}) == 1
    got = received(backend, backend_topic, 6)
    assert [message.id for message in got] == [receipt.id for receipt in (*receipts, text_receipt)]
    first = got[0]
    assert (first.json(), first.key, first.tag, first.keys, first.priority) == ({"n": 0}, "one", "t", ("a", "b"), 3)
    assert first.headers == {"h": b"v", "content-type": b"application/json"}
    assert (first.topic, first.queue, first.offset, first.attempt) == (backend_topic, receipts[0].queue, 0, 1)
    assert got[5].text() == "text"


def test_a_half_is_visible_once_committed_and_the_first_decision_is_final(backend: Place, backend_topic: str) -> None:
    with Tally(backend.url, group="shop") as tally:
        committed, rolled_back = (
            tally.prepare(backend_topic, b"yes", key="k"),
            tally.prepare(backend_topic, b"no", key="k"),
        )
        assert backend.states(backend_topic) == [("in doubt", ""), ("in doubt", "")]
        rolled_back.rollback()
        committed.commit()
        committed.commit()
        rolled_back.rollback()
        with pytest.raises(AlreadyCommitted) as late:
            committed.rollback()
        with pytest.raises(AlreadyRolledBack):
            rolled_back.commit()
        assert (late.value.code, late.value.definite, late.value.retryable) == ("TMQ-TXN-003", True, False)
        tally.publish(backend_topic, b"end", key="k")
    assert sorted(backend.states(backend_topic)) == [("committed", "call"), ("rolled back", "call")]
    assert [message.body for message in received(backend, backend_topic, 2)] == [b"yes", b"end"]


def test_a_dropped_half_is_decided_by_the_users_check(backend: Place, backend_topic: str) -> None:
    asked: list[HalfMessage] = []
    with Tally(backend.url, group="shop") as tally:

        @tally.check(backend_topic)
        def check(half: HalfMessage) -> Decision:
            asked.append(half)
            return Decision.COMMIT if half.body == b"yes" else Decision.ROLLBACK

        tally.start()
        for body in (b"yes", b"no"):
            tally.prepare(backend_topic, body, key="k", tag="t")
        gc.collect()
        in_time(backend, "decided", lambda: all(state != "in doubt" for state, _ in backend.states(backend_topic)))
        tally.publish(backend_topic, b"end", key="k")
    assert sorted(backend.states(backend_topic)) == [("committed", "check"), ("rolled back", "check")]
    assert {(half.body, half.key, half.tag, half.topic) for half in asked} == {
        (b"yes", "k", "t", backend_topic),
        (b"no", "k", "t", backend_topic),
    }
    assert [message.body for message in received(backend, backend_topic, 2)] == [b"yes", b"end"]


def test_a_database_transaction_takes_its_messages_along(backend: Place, backend_topic: str, lilei: Path) -> None:
    connection = sqlite3.connect(lilei)
    with Tally(backend.url, group="bank-a", checker=f"sqlite:///{lilei}") as tally:
        with tally.transaction(connection) as tx:
            connection.execute("UPDATE account SET balance = balance - 100")
            for n in range(3):
                tx.publish(backend_topic, str(n), key="k")
        with suppress(ChangedMindError), tally.transaction(connection) as tx:
            connection.execute("UPDATE account SET balance = balance - 100")
            tx.publish(backend_topic, "never", key="k")
            raise ChangedMindError
        wait_for("committed", lambda: backend.states(backend_topic) == [("committed", "call")])
        tally.publish(backend_topic, "end", key="k")
    connection.close()
    assert balance(lilei) == 900
    assert [message.text() for message in received(backend, backend_topic, 4)] == ["0", "1", "2", "end"]
    assert ask(lilei, "SELECT count(*) FROM tallymq_txn") == [(0,)]


def test_an_unreported_commit_is_found_by_its_marker(backend: Place, backend_topic: str, lilei: Path) -> None:
    """The producer dies after its database commit, and another client of the group answers from the marker."""
    gone = Tally(backend.url, group="bank-a", checker=f"sqlite:///{lilei}", shutdown_timeout_s=0)
    half = gone.prepare(backend_topic, "found", key="k")
    lost = gone.prepare(backend_topic, "never", key="k")
    with sqlite3.connect(lilei) as connection:
        connection.execute("INSERT INTO tallymq_txn (txn_id, state, created_ms) VALUES (?, 1, 0)", [half.id])
    connection.close()
    assert lost.id != half.id
    gone.close()
    with Tally(backend.url, group="bank-a", checker=f"sqlite:///{lilei}") as other:
        other.start()
        in_time(backend, "decided", lambda: all(state != "in doubt" for state, _ in backend.states(backend_topic)))
        other.publish(backend_topic, "end", key="k")
    assert sorted(state for state, _by in backend.states(backend_topic)) == ["committed", "rolled back"]
    assert [message.text() for message in received(backend, backend_topic, 2)] == ["found", "end"]


def test_a_session_sends_with_its_commit_and_savepoints_take_their_own(
    backend: Place, backend_topic: str, lilei: Path
) -> None:
    engine = create_engine(f"sqlite:///{lilei}")
    maker = sessionmaker(engine, class_=type("Bound", (Session,), {}))
    with Tally(backend.url, group="bank-a", checker=engine) as tally:
        tally.bind(maker)
        with maker.begin() as session:
            session.execute(text("UPDATE account SET balance = balance - 100"))
            tally.publish(session, backend_topic, "first", key="k")
            with suppress(ChangedMindError), session.begin_nested():
                tally.publish(session, backend_topic, "never", key="k")
                raise ChangedMindError
            tally.publish(session, backend_topic, "second", key="k")
        wait_for("committed", lambda: backend.states(backend_topic) == [("committed", "call")])
    engine.dispose()
    assert balance(lilei) == 900
    assert [message.text() for message in received(backend, backend_topic, 2)] == ["first", "second"]


def test_attempts_end_in_the_dead_letters_with_the_reason(backend: Place, backend_topic: str) -> None:
    attempts: dict[str, list[int]] = {"bad": [], "poison": [], "later": []}
    with Tally(backend.url) as tally:

        @tally.consumer(backend_topic, group="picky", retry=Retry(3, "50ms"), concurrency=1)
        def handle(message: Message) -> None:
            attempts[message.text()].append(message.attempt)
            if message.text() == "bad":
                raise ValueError("no good")
            if message.text() == "poison":
                raise Reject("cannot be read")
            if message.attempt == 1:
                raise RetryLater(0.05)

        tally.start()
        queue = {name: tally.publish(backend_topic, name, key="k").queue for name in attempts}["bad"]
        in_time(backend, "two dead letters", lambda: len(backend.dead_letters(backend_topic, "picky")) == 2)
        in_time(backend, "the other one", lambda: attempts["later"] == [1, 2])
    assert attempts == {"bad": [1, 2, 3], "poison": [1], "later": [1, 2]}
    assert backend.dead_letters(backend_topic, "picky") == [
        (queue, 0, 3, "ValueError: no good"),
        (queue, 1, 1, "cannot be read"),
    ]


def test_an_expired_lease_is_redelivered_to_another_consumer(backend: Place, backend_topic: str) -> None:
    """The consumer abandons its handler and leaves silently, so the message goes to the next consumer."""
    got: list[int] = []
    stuck = threading.Event()
    first = Tally(backend.url, shutdown_timeout_s=0)

    @first.consumer(backend_topic, group="workers", lease_s=1.0)
    def never_done(message: Message) -> None:
        got.append(message.attempt)
        stuck.wait(LONG_S)

    try:
        first.start()
        first.publish(backend_topic, "work")
        wait_for("the first attempt", lambda: got == [1])
    finally:
        first.close()
    with Tally(backend.url) as second:
        second.consumer(backend_topic, group="workers")(lambda message: got.append(message.attempt))
        second.start()
        in_time(backend, "the second delivery", lambda: len(got) == 2)
    stuck.set()
    assert got == [1, 1], "the first expiry is refunded"


def test_a_message_done_before_is_acknowledged_and_not_run(backend: Place, backend_topic: str, bank: Bank) -> None:
    path = bank("hanmeimei")
    runs: list[int] = []
    with Tally(backend.url, inbox=f"sqlite:///{path}") as tally:

        def credit(message: Message, db: sqlite3.Connection) -> None:
            runs.append(message.attempt)
            db.execute("UPDATE account SET balance = balance + ?", [message.json()])
            if message.attempt == 1:
                raise ValueError("the effect goes with the error")

        tally.consumer(backend_topic, group="bank-b", retry=Retry(5, "50ms"))(credit)
        tally.start()
        receipt = tally.publish(backend_topic, 100)
        in_time(backend, "done", lambda: balance(path) == 1_100)
    # The group gets the same message again, as it would after a late acknowledgement.
    assert ask(path, "SELECT consumer_group, message_id FROM tallymq_inbox") == [("bank-b", receipt.id)]
    assert runs == [1, 2]


def test_a_delayed_message_comes_when_it_is_due(backend: Place, backend_topic: str) -> None:
    with Tally(backend.url) as tally:
        due = datetime.now(UTC) + timedelta(seconds=2)
        receipt = tally.publish(backend_topic, "later", key="k", deliver_at=due)
        now = tally.publish(backend_topic, "now", key="k")
        assert (receipt.offset, now.offset) == (None, 0)
        got: list[Message] = []
        tally.consumer(backend_topic, group="reader", concurrency=1)(got.append)
        tally.start()
        in_time(backend, "both", lambda: len(got) == 2)
    assert [message.text() for message in got] == ["now", "later"]
    # Allow for two clocks, each read to the millisecond.
    assert got[1].visible_time >= due - timedelta(milliseconds=100)


def test_a_group_that_starts_at_the_latest_does_not_see_what_was_before(backend: Place, backend_topic: str) -> None:
    got: list[str] = []
    with Tally(backend.url) as tally:
        tally.publish(backend_topic, "before", key="k")
        tally.consumer(backend_topic, group="new", start_at="latest")(lambda message: got.append(message.text()))
        tally.start()

        def look() -> bool:
            tally.publish(backend_topic, "after", key="k")
            return bool(got)

        wait_for("something", look)
    assert set(got) == {"after"}


def refusal(act: Callable[[], object]) -> tuple[type[TallyError], str, str, bool, bool]:
    with pytest.raises(TallyError) as raised:
        act()
    error = raised.value
    return type(error), error.code, error.name, error.definite, error.retryable


def as_raised(name: str) -> tuple[type[TallyError], str, str, bool, bool]:
    error = refusal_error(name)
    return type(error), error.code, error.name, error.definite, error.retryable


def test_rejections_have_the_same_error_names(backend: Place, backend_topic: str) -> None:
    far = datetime.now(UTC) + timedelta(days=367)
    with Tally(backend.url, group="shop", timeout_s=LONG_S) as tally:
        half = tally.prepare(backend_topic, b"half")
        assert refusal(lambda: tally.publish("t-none", b"")) == as_raised("UNKNOWN_TOPIC")
        assert refusal(lambda: tally.prepare("t-none", b"")) == as_raised("UNKNOWN_TOPIC")
        assert refusal(lambda: tally.publish("no name", b"")) == as_raised("ILLEGAL_NAME")
        assert refusal(lambda: tally.publish(backend_topic, b"", key="k" * 1_025)) == as_raised("KEY_TOO_LONG")
        assert refusal(lambda: tally.publish(backend_topic, bytes(4_200_000))) == as_raised("BATCH_TOO_LARGE")
        assert refusal(lambda: tally.publish(backend_topic, b"", deliver_at=far)) == as_raised("DELIVERY_TIME_TOO_FAR")
        with Tally(backend.url, group="others") as stranger:
            stolen = stranger.prepare(backend_topic, b"own")
            stolen._handle = half._handle
            assert refusal(stolen.commit) == as_raised("FOREIGN_HANDLE")
        assert backend.states(backend_topic).count(("in doubt", "")) == 2
        half.commit()
    reader = Tally(backend.url)
    reader.consumer("t-none", group="g")(lambda message: None)
    with reader, pytest.raises(UnknownTopic):
        reader.start()


def test_an_unreachable_broker_is_a_definite_unavailable_error(backend: Place, backend_topic: str) -> None:
    with backend.nobody() as url, Tally(url, group="shop", timeout_s=0.5) as tally:
        for act in (lambda: tally.publish(backend_topic, b"x"), lambda: tally.prepare(backend_topic, b"x")):
            with pytest.raises(Unavailable) as raised:
                act()
            assert raised.value.definite
            assert raised.value.retryable
    assert backend.states(backend_topic) == []


async def test_the_asyncio_client_does_the_same(backend: Place, backend_topic: str, lilei: Path) -> None:
    got: list[str] = []
    async with AsyncTally(backend.url, group="bank-a", checker=f"sqlite:///{lilei}") as tally:

        @tally.consumer(backend_topic, group="reader", concurrency=1)
        async def handle(message: Message) -> None:
            got.append(message.text())

        await tally.start()
        async with aiosqlite.connect(lilei) as connection:
            async with tally.transaction(connection) as tx:
                await connection.execute("UPDATE account SET balance = balance - 100")
                tx.publish(backend_topic, "in", key="k")
            with suppress(ChangedMindError):
                async with tally.transaction(connection) as tx:
                    tx.publish(backend_topic, "never", key="k")
                    raise ChangedMindError
        half = await tally.prepare(backend_topic, "by hand", key="k")
        await half.commit()
        await until(lambda: sorted(got) == ["by hand", "in"], "both messages")
        await asyncio.gather(*(tally.publish(backend_topic, "many", key="k") for _ in range(100)))
        await until(lambda: len(got) == 102, "all messages")
    assert balance(lilei) == 900
    assert sorted(backend.states(backend_topic)) == [("committed", "call")] * 2


@pytest.mark.parametrize("committed", ["b", "bc", "ac", "abc"])
async def test_committed_records_of_a_frame_keep_their_ids(backend: Place, backend_topic: str, committed: str) -> None:
    async with AsyncTally(backend.url, group="shop") as tally:
        await tally.publish(backend_topic, "first", key="k")
        halves = await asyncio.gather(*(tally.prepare(backend_topic, each, key="k") for each in "abc"))
        ids = dict(zip("abc", (half.id for half in halves), strict=True))
        assert len({each[:24] for each in ids.values()}) == 1, "not one frame"
        await asyncio.gather(
            *(half.commit() if each in committed else half.rollback() for each, half in zip("abc", halves, strict=True))
        )
    got: dict[str, str] = {}
    async with AsyncTally(backend.url) as reader:

        @reader.consumer(backend_topic, group="reader")
        async def handle(message: Message) -> None:
            got[message.text()] = message.id

        await reader.start()
        await until(lambda: len(got) == 1 + len(committed), "what was committed")
    del got["first"]
    assert got == {each: ids[each] for each in committed}
