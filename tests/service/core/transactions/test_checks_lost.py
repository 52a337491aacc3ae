"""When a check or its answer is lost or late, an available producer is asked again within the promised time."""

import pytest

from tallymq.proto import frames_pb2, relay_pb2
from tallymq.service.core.transactions.producers import WAITS_MAX, OpenCheck, Producers
from tallymq.txn.model.commands import CheckSent
from tests.support.checks import CHECK, session_of
from tests.support.other_node import OtherNode
from tests.support.service.checks import (
    COMMITTED,
    DAY_MS,
    PROMISED_MS,
    Clock,
    Producer,
    half_a_minute_passes,
    id_of,
    moved,
    prepare,
    recorded,
    wait_for_state,
    waited,
)
from tests.support.service.running import Running
from tests.support.waiting import until


def checks(node: Running) -> list[CheckSent]:
    return [check for command in recorded(node) for check in command.checks]


def age_sessions(node: Running) -> None:
    """Make all open sessions a day old, so that the backoff for their unanswered checks is minutes long."""
    producers = node.node.parts.data.checks.producers
    now_s = producers._now_s
    producers._now_s = lambda: now_s() + DAY_MS / 1_000


async def test_a_check_that_could_not_be_forwarded_is_resent_within_ten_seconds(instant_eager: Running) -> None:
    node = instant_eager
    await node.create_topic(queue_count=1)
    elsewhere = OtherNode(node)
    await elsewhere.hears()
    elsewhere.opens(session=5, instance=7)
    age_sessions(node)
    clock = Clock(node)
    await prepare(node, "a")
    tell, node.host.send_to_service = node.host.send_to_service, lambda peer, payload: False
    clock_ms = clock.put(DAY_MS)
    await moved(node, at_least=1)
    (put_off,) = checks(node)
    assert not put_off.counted
    assert put_off.next_check_ms - clock_ms <= PROMISED_MS
    node.host.send_to_service = tell
    clock.put(DAY_MS + PROMISED_MS)
    question = (await elsewhere.hears()).question
    assert frames_pb2.Check.FromString(question.check).attempt == 1
    elsewhere.answers(question, commit=b"\x01")
    await wait_for_state(node, id_of(0), COMMITTED)


async def test_an_answer_is_resent_until_a_slow_connection_accepts_it(instant_eager: Running) -> None:
    node = instant_eager
    elsewhere = OtherNode(node)
    await elsewhere.hears()
    producer = await Producer(node, instance=7).start()
    session = (await elsewhere.hears()).session_changes.opened[0]
    check = frames_pb2.Check(instance=7, sequence=1, in_doubt_bits=b"\x01").SerializeToString()
    elsewhere.says(relay_pb2.Relay(question=relay_pb2.Question(question=3, session=session.session, check=check)))
    asked = await producer.check()
    refused: list[bytes] = []
    tell, node.host.send_to_service = node.host.send_to_service, lambda peer, payload: refused.append(payload)
    await producer.answer(asked, commit=b"\x01")
    # The producer leaves while its answer is in flight. If the node sees the departure first, it drops the answer.
    await producer.leave()
    await until(lambda: refused and not len(node.node.parts.data.checks.sessions))
    node.host.send_to_service = tell
    reply = (await elsewhere.hears()).reply
    assert (reply.question, reply.outcome, reply.commit_bits) == (3, relay_pb2.OUTCOME_ANSWERED, b"\x01")
    assert list((await elsewhere.hears()).session_changes.closed) == [session.session]


async def test_a_producer_that_connects_during_an_unanswered_check_is_asked_within_ten_seconds(
    instant_eager: Running,
) -> None:
    node = instant_eager
    await node.create_topic(queue_count=1)
    silent = await Producer(node, instance=8).start()
    age_sessions(node)
    clock = Clock(node)
    await prepare(node, "a")
    clock_ms = clock.put(DAY_MS)
    await silent.check()
    await moved(node, at_least=1)
    assert checks(node)[-1].next_check_ms - clock_ms > PROMISED_MS
    own = await Producer(node, instance=7).start()
    # The producer would be asked now if the check were not still open.
    await until(lambda: not any(shard._rescans for shard in node.node.parts.data.checks.shards.values()))
    half_a_minute_passes(node)
    await moved(node, at_least=2)
    assert checks(node)[-1].next_check_ms - clock_ms <= PROMISED_MS
    clock.put(DAY_MS + PROMISED_MS)
    await own.answer(await own.check(), commit=b"\x01")
    await wait_for_state(node, id_of(0), COMMITTED)


@pytest.mark.parametrize("is_here", [True, False], ids=["here", "at another node"])
async def test_an_answer_that_comes_after_half_a_minute_counts(instant_eager: Running, is_here: bool) -> None:
    node = instant_eager
    await node.create_topic(queue_count=1)
    elsewhere = OtherNode(node)
    await elsewhere.hears()
    producer = await Producer(node, instance=7).start() if is_here else None
    if producer is None:
        elsewhere.opens(session=5, instance=7)
    else:
        await elsewhere.hears()
    age_sessions(node)
    clock = Clock(node)
    await prepare(node, "a")
    for number, commit in enumerate((b"", b"\x01"), start=1):
        clock_ms = clock.put(DAY_MS + number * PROMISED_MS)
        asked = (await elsewhere.hears()).question if producer is None else await producer.check()
        await until(lambda: sum(check.counted for check in checks(node)) == number)  # noqa: B023 - waited for here
        # The clock is frozen, so the producer would be asked again if the check were not still open.
        await until(lambda: not any(shard._rescans for shard in node.node.parts.data.checks.shards.values()))
        half_a_minute_passes(node)
        if isinstance(asked, relay_pb2.Question):
            elsewhere.answers(asked, commit=commit)
        else:
            await producer.answer(asked, commit=commit)
        if not commit:
            await until(lambda: checks(node)[-1].answered)
            assert checks(node)[-1].next_check_ms - clock_ms <= PROMISED_MS
    await wait_for_state(node, id_of(0), COMMITTED)


class Asking:
    """A session with credit for two checks, and helpers to send them."""

    def __init__(self) -> None:
        self.session = session_of()
        self.answered: list[int] = []
        self.count = 0

    def fill(self) -> list[int]:
        """Send as many checks as the session has credit for, and return their numbers."""
        first = self.count + 1
        while self.session.has_capacity:
            self.ask()
            # Treat the check as sent.
            self.session._outbox.clear()
        return list(range(first, self.count + 1))

    def ask(self) -> None:
        self.count += 1
        number = self.count
        self.session.enqueue(CHECK, 1, lambda *_: self.answered.append(number), lambda _: None)

    def answer(self, number: int) -> None:
        self.session.answered(number, 0, 0)

    def half_a_minute_passes(self) -> None:
        waited(self.session, self.session._open)


async def test_a_slow_producer_is_not_asked_ever_more_and_a_silent_one_is_still_asked() -> None:
    asking = Asking()
    first = asking.fill()
    asking.half_a_minute_passes()
    # The producer has not answered yet, so all its other transactions would otherwise wait forever.
    second = asking.fill()
    assert (first, second) == ([1, 2], [3, 4])
    for number in first:
        asking.answer(number)
    asking.half_a_minute_passes()
    assert asking.fill() == [], "it answers, and has two to answer yet"
    asking.answer(3)
    assert asking.fill() == [5]
    # The producer never answers the fourth check, which therefore holds credit for some minutes.
    for _ in range(WAITS_MAX):
        asking.answer(asking.count)
        asking.fill()
        asking.half_a_minute_passes()
    assert len(asking.fill()) == 2
    assert 4 not in asking.answered
    asking.session.close()


async def test_unanswered_checks_use_bounded_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tallymq.service.core.transactions.sessions.LATE_MAX", 3)
    monkeypatch.setattr("tallymq.service.core.transactions.sessions.WAITING_MAX", 3)
    asking = Asking()
    for _ in range(3):
        asking.fill()
        asking.half_a_minute_passes()
    for number in range(1, 7):
        asking.answer(number)
    assert asking.answered == [4, 5, 6]
    asking.fill()
    for _ in range(5):
        asking.ask()
    assert len(asking.session._waiting) == 3
    asking.session.close()


async def test_checks_forwarded_to_other_nodes_use_bounded_memory(
    instant: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tallymq.service.core.transactions.check_forwarder.LATE_MAX", 3)
    OtherNode(instant).opens(session=5, instance=7)
    forwarder = instant.node.parts.data.checks.forwarder
    (session,) = forwarder._peers["node-2"].sessions.values()
    for index in range(5):
        assert session.ask(OpenCheck(0, index, 0, 7, 1, 1), CHECK)
    waited(forwarder, forwarder._questions)
    assert [question.asked.index for question in forwarder._late.values()] == [2, 3, 4]
    assert session.open == 0


def test_a_late_answer_does_not_end_the_wait_for_the_next_check() -> None:
    producers = Producers(lambda: 0.0)
    first, second = OpenCheck(0, 1, 0, 7, 1, 1), OpenCheck(0, 1, 0, 7, 1, 1)
    for asked in (first, second):
        producers.asked(None, asked)
        assert producers.miss(asked.place)
        assert producers.done(first) == (asked is first)
    assert producers.miss(second.place)
