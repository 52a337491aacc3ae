"""Cross-shard transactions whose frames fail, using the in-memory broker's fault injection."""

import asyncio
import sqlite3
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tallymq import AsyncTally, Tally
from tallymq._base.records import outgoing
from tallymq._produce import batcher
from tallymq._produce.dispatch import Dispatcher
from tallymq._transactions.cross_shard import CrossShardPreparer
from tallymq._transport.routes import Routes
from tallymq.exceptions import MemoryFull, OutcomeUnknown, Refused, SimulatedCrash
from tallymq.memory import Broker
from tests.support.faulty_broker import FaultyBroker, Frame
from tests.support.sdk.banks import ask, balance
from tests.support.sdk.cross_shard import WAIT_S, WITHDRAW, bodies, runtime_of, transfer
from tests.support.waiting import until, wait_for


@pytest.fixture
def broker() -> Iterator[FaultyBroker]:
    with FaultyBroker() as made:
        yield made


@pytest.mark.parametrize(
    ("step", "left", "stored"), [("prepared", 1_000, []), ("database_commit", 900, list(range(9)))]
)
def test_a_crash_is_settled_by_one_check_for_all_of_them(
    broker: Broker, lilei: Path, step: str, left: int, stored: list[int]
) -> None:
    with Tally(broker.url, group="bank", checker=f"sqlite:///{lilei}") as tally:
        tally.start()
        broker.crash_after(step)  # type: ignore[arg-type]
        with pytest.raises(SimulatedCrash):
            transfer(tally, lilei, ["a", "b"])
        broker.wait_until_idle(WAIT_S)
        assert (balance(lilei), len(broker.transactions()), len(broker.in_doubt())) == (left, 1, 1)
        assert bodies(broker) == []
        broker.advance(6.1)
        broker.wait_until_idle(WAIT_S)
        assert bodies(broker) == stored
        assert [(each.decided_by, each.checks) for each in broker.transactions()] == [("check", 1)]
        # A commit decided by a check is confirmed and its marker deleted. A fence stays.
        fences = ask(lilei, "SELECT count(*) FROM tallymq_txn WHERE state = 2")
        assert fences == [(0 if stored else 1,)]


def test_a_lost_reply_changes_nothing(broker: Broker, lilei: Path) -> None:
    with Tally(broker.url, group="bank", checker=f"sqlite:///{lilei}") as tally:
        for kind in ("prepare", "commit"):
            broker.lose_reply(kind)  # type: ignore[arg-type]
            transfer(tally, lilei, ["a", "b"])
        broker.wait_until_idle(WAIT_S)
        assert bodies(broker) == sorted([*range(9), *range(9)])
        assert [each.state for each in broker.transactions()] == ["committed"] * 2


def fail_frames(broker: FaultyBroker, kinds: set[str], error_name: str = "", frames_max: int = 1_000) -> list[str]:
    """Reject the first `frames_max` frames of these kinds. Without an error, store them and drop their replies.

    Returns a list that collects the kinds of the failed frames.
    """
    failed: list[str] = []

    async def fail(frame: Frame) -> None:
        kind = frame.request.prepare.WhichOneof("joint")
        if kind not in kinds or len(failed) == frames_max:
            await frame.deliver()
            return
        failed.append(kind)
        if error_name:
            frame.refuse(error_name)
        else:
            await frame.deliver_and_drop_reply()

    broker.on_frame = fail
    return failed


CROSS_SHARD = {"coordinator", "participants"}


def client(broker: Broker, path: Path, **options: Any) -> Tally:
    return Tally(broker.url, group="bank", checker=f"sqlite:///{path}", **options)


def publish_large(tally: Tally, path: Path) -> None:
    """Debit the account and publish more than two frames of messages."""
    connection = sqlite3.connect(path, timeout=30)
    try:
        with tally.transaction(connection) as tx:
            connection.execute(WITHDRAW)
            for number in range(9):
                tx.publish("a", {"n": number, "filler": "x" * 70_000}, key="one")
    finally:
        connection.close()


def test_all_that_a_transaction_waits_for_has_one_deadline(
    broker: FaultyBroker, lilei: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    deadlines: list[float] = []
    ask_routes, send = Routes.queue_shards, Dispatcher.send

    async def asked(self: Routes, topic: str, deadline: float) -> tuple[int, ...]:
        deadlines.append(deadline)
        return await ask_routes(self, topic, deadline)

    def sent(self: Dispatcher, frame: batcher.Frame) -> None:
        if frame.kind == "prepare":
            deadlines.append(frame.deadline)
        send(self, frame)

    monkeypatch.setattr(Routes, "queue_shards", asked)
    monkeypatch.setattr(Dispatcher, "send", sent)
    with client(broker, lilei) as tally:
        transfer(tally, lilei, ["a", "b"])
    # The topic lookups and the frame.
    assert len(deadlines) >= 2 + 1
    assert len(set(deadlines)) == 1


def test_what_was_stored_before_a_part_that_is_refused_is_rolled_back(lilei: Path) -> None:
    with Broker(bytes_max=400_000) as broker, client(broker, lilei) as tally:
        tally.start()
        with pytest.raises(MemoryFull):
            publish_large(tally, lilei)
        assert [each.state for each in broker.transactions()] == ["in doubt"]
        broker.advance(6.1)
        broker.wait_until_idle(WAIT_S)
        assert [(each.state, each.decided_by) for each in broker.transactions()] == [("rolled back", "coordinator")]
        assert (broker.messages("a"), balance(lilei)) == ([], 1_000)


@pytest.mark.parametrize("unanswered", ["coordinator", "participants"])
def test_what_is_stored_and_never_answered_is_rolled_back_once(
    broker: FaultyBroker, lilei: Path, unanswered: str
) -> None:
    """Each part names its coordinator, and the coordinator its participants."""
    failed = fail_frames(broker, {unanswered})
    with client(broker, lilei, timeout_s=1.0) as tally:
        tally.start()
        with pytest.raises(OutcomeUnknown):
            publish_large(tally, lilei)
        assert failed
        assert len(broker.in_doubt()) == (1 if unanswered == "coordinator" else 3)
        broker.advance(6.1)
        broker.wait_until_idle(WAIT_S)
        assert {each.state for each in broker.transactions()} == {"rolled back"}
        assert (broker.messages("a"), balance(lilei)) == ([], 1_000)


def test_what_was_stored_and_went_by_the_outbox_too_is_visible_once(broker: FaultyBroker, lilei: Path) -> None:
    failed = fail_frames(broker, {"participants"}, frames_max=1)
    with client(broker, lilei, fallback="outbox", fallback_after_s=0.5) as tally:
        tally.start()
        publish_large(tally, lilei)
        assert failed == ["participants"]
        wait_for("shipped", lambda: len(broker.messages("a")) >= 9)
        broker.advance(6.1)
        broker.wait_until_idle(WAIT_S)
    assert [message.json()["n"] for message in broker.messages("a")] == list(range(9))
    states = [each.state for each in broker.transactions()]
    assert (states.count("rolled back"), set(states), balance(lilei)) == (3, {"rolled back"}, 900)


@pytest.mark.long
def test_more_half_batches_than_one_transaction_may_have_are_refused_before_any_is_sent(
    broker: Broker, lilei: Path
) -> None:
    for name in ("a", "b"):
        broker.create_topic(name, 1_024)
    with client(broker, lilei) as tally:
        with pytest.raises(Refused) as refused:
            transfer(tally, lilei, ["a", "b"], 4_000)
        assert (refused.value.name, refused.value.definite) == ("TOO_MANY_ITEMS", True)
        assert runtime_of(tally).engine.frames_sent == 0
    assert (broker.transactions(), balance(lilei)) == ([], 1_000)


async def test_an_unanswered_coordinator_is_left_to_the_check() -> None:
    """A caller that prepares without ownership gets no handle with which to close the transaction."""
    with FaultyBroker() as broker:
        broker.on_frame = Frame.deliver_and_drop_reply
        async with AsyncTally(broker.url, group="bank", shutdown_timeout_s=0.1) as tally:
            engine = tally._runtime.engine
            messages = [outgoing("orders", number) for number in range(2)]
            preparing = asyncio.create_task(CrossShardPreparer(engine).prepare(messages, engine.loop.time() + 60))
            await until(broker.in_doubt)
            assert any(map(engine.is_open, broker.in_doubt()))
            preparing.cancel()
            await asyncio.wait([preparing])
            assert not any(map(engine.is_open, broker.in_doubt()))
