"""Cross-shard transactions whose frames fail, using the in-memory broker's fault injection."""

import sqlite3
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tallymq import Tally
from tallymq._produce.batcher import Frame
from tallymq._produce.dispatch import Dispatcher
from tallymq._transport.routes import Routes
from tallymq.exceptions import MemoryFull, OutcomeUnknown, Refused, SimulatedCrash
from tallymq.memory import Broker, produce
from tallymq.proto import frames_pb2, messaging_pb2
from tallymq.proto.broker_logic import errors
from tallymq.proto.broker_logic.encoding import to_message
from tests.sdk.conftest import Bank, ask, balance
from tests.sdk.cross_shard import WAIT_S, WITHDRAW, bodies, runtime_of, transfer
from tests.support.waiting import wait_for


@pytest.fixture
def lilei(bank: Bank) -> Path:
    return bank("lilei")


@pytest.fixture
def broker() -> Iterator[Broker]:
    with Broker() as made:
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


def older(received: Callable[[produce.ProduceStream, bytes], None]) -> Callable[[produce.ProduceStream, bytes], None]:
    """Simulate a service of the previous version, which ignores unknown fields of a frame."""

    def without(self: produce.ProduceStream, raw: bytes) -> None:
        request = frames_pb2.ProduceRequest.FromString(raw)
        if request.WhichOneof("request") == "prepare":
            request.prepare.ClearField("participants")
        received(self, request.SerializeToString())

    return without


def test_an_older_service_gets_separate_half_messages_and_the_first_attempt_is_rolled_back(
    broker: Broker, lilei: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(produce.ProduceStream, "received", older(produce.ProduceStream.received))
    with Tally(broker.url, group="bank", checker=f"sqlite:///{lilei}") as tally:
        for _ in range(2):
            transfer(tally, lilei, ["a", "b"])
        broker.wait_until_idle(WAIT_S)
        assert bodies(broker) == sorted([*range(9), *range(9)])
        states = [each.state for each in broker.transactions()]
        assert (states.count("rolled back"), states.count("committed")) == (9, 18)


class Produced:
    """Rejects frames of these kinds with `answer`. Without one, it stores them and drops the reply.

    Only the first `frames_max` frames are affected.
    """

    def __init__(self, monkeypatch: pytest.MonkeyPatch, kinds: set[str], answer: str, frames_max: int = 1_000) -> None:
        self.seen: list[str] = []
        self._received = produce.ProduceStream.received
        self._kinds = kinds
        self._answer = answer
        self._frames_max = frames_max
        monkeypatch.setattr(produce.ProduceStream, "received", lambda *frame: self._take(*frame))

    def _take(self, producing: Any, raw: bytes) -> None:
        request = frames_pb2.ProduceRequest.FromString(raw)
        kind = request.prepare.WhichOneof("joint") or ""
        if kind not in self._kinds or len(self.seen) == self._frames_max:
            self._received(producing, raw)
            return
        self.seen.append(kind)
        line, producing._replies = producing._replies, Silence()
        try:
            if self._answer:
                refusal = to_message(errors.Refused(errors.Error[self._answer]))
                line.send(messaging_pb2.ProduceReply(correlation=request.correlation, refusal=refusal))
            else:
                self._received(producing, raw)
        finally:
            producing._replies = line


class Silence:
    """A reply queue that drops every reply."""

    def send(self, _message: object) -> None:
        pass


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


def test_a_mixed_version_service_gets_separate_half_messages_for_a_while(
    broker: Broker, lilei: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    produced = Produced(monkeypatch, CROSS_SHARD, "JOINT_UNSUPPORTED")
    with client(broker, lilei) as tally:
        for _ in range(2):
            transfer(tally, lilei, ["a", "b"])
        assert len(produced.seen) == 1
        # End the fallback period.
        runtime_of(tally)._cross_shard._unsupported_until = 0.0
        transfer(tally, lilei, ["a", "b"])
        assert len(produced.seen) == 2
        broker.wait_until_idle(WAIT_S)
    assert bodies(broker) == sorted([*range(9)] * 3)
    assert [each.state for each in broker.transactions()] == ["committed"] * 27


def test_all_that_a_transaction_waits_for_has_one_deadline(
    broker: Broker, lilei: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    Produced(monkeypatch, CROSS_SHARD, "JOINT_UNSUPPORTED")
    deadlines: list[float] = []
    ask_routes, send = Routes.queue_shards, Dispatcher.send

    async def asked(self: Routes, topic: str, deadline: float) -> tuple[int, ...]:
        deadlines.append(deadline)
        return await ask_routes(self, topic, deadline)

    def sent(self: Dispatcher, frame: Frame) -> None:
        if frame.kind == "prepare":
            deadlines.append(frame.deadline)
        send(self, frame)

    monkeypatch.setattr(Routes, "queue_shards", asked)
    monkeypatch.setattr(Dispatcher, "send", sent)
    with client(broker, lilei) as tally:
        transfer(tally, lilei, ["a", "b"])
    # The topic lookups, the rejected frame and the independent halves.
    assert len(deadlines) >= 2 + 9 + 1 + 1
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
    broker: Broker, lilei: Path, monkeypatch: pytest.MonkeyPatch, unanswered: str
) -> None:
    """Each part names its coordinator, and the coordinator its participants."""
    produced = Produced(monkeypatch, {unanswered}, "")
    with client(broker, lilei, timeout_s=1.0) as tally:
        tally.start()
        with pytest.raises(OutcomeUnknown):
            publish_large(tally, lilei)
        assert produced.seen
        assert len(broker.in_doubt()) == (1 if unanswered == "coordinator" else 3)
        broker.advance(6.1)
        broker.wait_until_idle(WAIT_S)
        assert {each.state for each in broker.transactions()} == {"rolled back"}
        assert (broker.messages("a"), balance(lilei)) == ([], 1_000)


def test_what_was_stored_and_went_by_the_outbox_too_is_visible_once(
    broker: Broker, lilei: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    produced = Produced(monkeypatch, {"participants"}, "", frames_max=1)
    with client(broker, lilei, fallback="outbox", fallback_after_s=0.5) as tally:
        tally.start()
        publish_large(tally, lilei)
        assert produced.seen == ["participants"]
        wait_for("shipped", lambda: len(broker.messages("a")) >= 9)
        broker.advance(6.1)
        broker.wait_until_idle(WAIT_S)
    assert [message.json()["n"] for message in broker.messages("a")] == list(range(9))
    states = [each.state for each in broker.transactions()]
    assert (states.count("rolled back"), set(states), balance(lilei)) == (3, {"rolled back"}, 900)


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
