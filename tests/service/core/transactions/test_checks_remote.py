"""Checks for remote or absent producers: sessions on other nodes, independent check queues, a day's absence."""

import asyncio

import pytest

from tallymq.proto import admin_pb2, frames_pb2, messaging_pb2, relay_pb2
from tallymq.service.core.transactions import check_forwarder, session_failover
from tallymq.service.server.node import now_ms
from tallymq.txn.queries import lookup
from tests.support.other_node import OtherNode
from tests.support.service.checks import (
    COMMITTED,
    ROLLED_BACK,
    Clock,
    Producer,
    id_of,
    moved,
    prepare,
    recorded,
    transaction,
    wait_for_state,
)
from tests.support.service.running import Running
from tests.support.waiting import until

pytestmark = pytest.mark.long

E = admin_pb2
HOUR_MS = 3_600_000


async def events(node: Running, transaction_id: bytes) -> list[admin_pb2.TransactionEvent]:
    reply = await node.admin.GetTransaction(admin_pb2.GetTransactionRequest(transaction_id=transaction_id))
    return list(reply.events)


async def test_an_answer_to_a_question_of_an_earlier_process_or_from_another_node_decides_nothing(
    instant_eager: Running,
) -> None:
    node = instant_eager
    await node.create_topic(queue_count=1)
    other, third = OtherNode(node), OtherNode(node, "node-3")
    await other.hears()
    other.opens(session=5, instance=7)
    await prepare(node, "a")
    asked = (await other.hears()).question
    third.answers(asked, commit=b"\x01")
    for number in range(100):
        # These are the numbers that a counter would produce after a restart.
        other.answers(relay_pb2.Question(question=number), commit=b"\x01")
    other.answers(asked, roll_back=b"\x01")
    assert (await wait_for_state(node, id_of(0), ROLLED_BACK)).decided_by == "check"


async def test_the_preparing_instance_is_asked_on_another_node_before_any_other_here(instant: Running) -> None:
    node = instant
    await node.create_topic(queue_count=1)
    elsewhere = OtherNode(node)
    assert (await elsewhere.hears()).session_changes.replaces_all
    other = await Producer(node, instance=8).start()
    assert [each.instance for each in (await elsewhere.hears()).session_changes.opened] == [8]
    elsewhere.opens(session=5, instance=7)
    half = await prepare(node, "a", "b")
    question = (await elsewhere.hears()).question
    check = frames_pb2.Check.FromString(question.check)
    assert (question.session, check.half, check.in_doubt_bits) == (5, half, b"\x03")
    elsewhere.answers(question, commit=b"\x01")
    await wait_for_state(node, id_of(0), COMMITTED)
    decided = [event for event in await events(node, id_of(0)) if event.kind == E.TRANSACTION_EVENT_KIND_DECIDED]
    assert [event.by for event in decided] == ["instance 0000000000000007 at node-2 (teller)"]
    # Its transactions in doubt wait for it, although the other producer could be asked.
    assert (await transaction(node, id_of(1))).state == admin_pb2.TRANSACTION_STATE_IN_DOUBT
    await other.leave()


@pytest.mark.parametrize("opens_late", [False, True])
async def test_checks_move_from_a_silent_session_to_another_of_the_same_instance(
    instant: Running, monkeypatch, opens_late: bool
) -> None:
    monkeypatch.setattr(session_failover, "SILENCE_S", 0)
    await instant.create_topic(queue_count=1)
    elsewhere = OtherNode(instant)
    await elsewhere.hears()
    elsewhere.opens(session=5, instance=7)
    if not opens_late:
        elsewhere.opens(session=6, instance=7)
    await prepare(instant, "a")
    assert (await elsewhere.hears()).question.session == 5
    if opens_late:
        await moved(instant, 1)
        elsewhere.opens(session=6, instance=7)

    repeated = (await elsewhere.hears()).question
    assert repeated.session == 6

    # Both sessions are silent now, as those of a slow producer are. The first check is not repeated again.
    half = await prepare(instant, "b", sequence=2)
    following = (await elsewhere.hears()).question
    assert following.session == 6
    assert frames_pb2.Check.FromString(following.check).half == half
    elsewhere.answers(repeated, commit=b"\x01")
    await wait_for_state(instant, id_of(0), COMMITTED)


async def test_a_disconnected_nodes_sessions_are_dropped_and_others_are_asked(instant_eager: Running) -> None:
    node = instant_eager
    await node.create_topic(queue_count=1)
    elsewhere = OtherNode(node)
    await elsewhere.hears()
    elsewhere.opens(session=5, instance=7)
    other = await Producer(node, instance=8).start()
    await elsewhere.hears()
    await prepare(node, "a")
    assert (await elsewhere.hears()).HasField("question")
    node.node.events.peer_disconnected("node-2")
    check = await other.check()
    await other.answer(check, commit=b"\x01")
    await wait_for_state(node, id_of(0), COMMITTED)


@pytest.mark.parametrize("is_known", [True, False], ids=["it left", "never seen here"])
async def test_others_are_asked_only_after_the_preparing_instance_was_down_for_its_grace(
    instant: Running, is_known: bool
) -> None:
    """The default wait is three seconds. Without it, other producers would be asked as soon as the check is due."""
    node, grace_ms = instant, 3_000
    clock, producers = Clock(node), node.node.parts.data.checks.producers
    left_s = producers._now_s()
    producers._now_s = lambda: left_s
    await node.create_topic(queue_count=1)
    other = await Producer(node, instance=8).start()
    if is_known:
        own = await Producer(node, instance=7).start()
        await own.leave()
        await until(lambda: producers.instances("bank-a") == 1)
    await prepare(node, "a")
    clock_ms = clock.put(10_000)
    await moved(node, at_least=1)
    ((put_off,),) = (command.checks for command in recorded(node))
    assert (put_off.counted, put_off.asked, put_off.next_check_ms) == (False, "", clock_ms + grace_ms)
    assert int(node.node._metrics.checks_sent._value.get()) == 0
    if is_known:
        producers._now_s = lambda: left_s + grace_ms / 1_000
        clock.put(10_000 + grace_ms)
        await other.answer(await other.check(), commit=b"\x01")
        await wait_for_state(node, id_of(0), COMMITTED)
    await other.leave()


async def test_a_check_of_another_node_is_asked_here_and_its_answer_goes_back(instant_eager: Running) -> None:
    node = instant_eager
    elsewhere = OtherNode(node)
    await elsewhere.hears()
    producer = await Producer(node, instance=7).start()
    session = (await elsewhere.hears()).session_changes.opened[0]
    assert (session.producer_group, session.instance, session.checks_max) == ("bank-a", 7, 2)
    check = frames_pb2.Check(instance=7, sequence=1, in_doubt_bits=b"\x03", topic="transfers")
    for number in range(1, 4):
        question = relay_pb2.Question(question=number, session=session.session, check=check.SerializeToString())
        elsewhere.says(relay_pb2.Relay(question=question))
    # The producer takes two checks at a time, from whichever node they come.
    first, second = await producer.check(), await producer.check()
    assert node.node.parts.data.checks.producers.next_ready(("bank-a", "")) is None
    await producer.answer(first, commit=b"\x01", roll_back=b"\x02")
    reply = (await elsewhere.hears()).reply
    assert (reply.question, reply.outcome) == (1, relay_pb2.OUTCOME_ANSWERED)
    assert (reply.commit_bits, reply.roll_back_bits) == (b"\x01", b"\x02")
    assert (await producer.check()).check == second.check + 1
    await producer.leave()
    # The asking node must not be left waiting.
    said = [await elsewhere.hears() for _ in range(3)]
    gone = {each.reply.question for each in said if each.HasField("reply")}
    assert gone == {2, 3}
    assert [list(each.session_changes.closed) for each in said if each.HasField("session_changes")] == [
        [session.session]
    ]


async def test_a_congested_peer_later_gets_the_current_sessions(instant: Running) -> None:
    node = instant
    heard: list[bytes] = []
    node.host.send_to_service = lambda peer, payload: False
    OtherNode(node)
    passing = await Producer(node, instance=8).start()
    staying = await Producer(node, instance=9).start()
    await passing.leave()
    await until(lambda: len(node.node.parts.data.checks.sessions) == 1)
    node.host.send_to_service = lambda peer, payload: heard.append(payload) or True
    await until(lambda: heard)
    session_changes = relay_pb2.Relay.FromString(heard[0]).session_changes
    assert (session_changes.replaces_all, [each.instance for each in session_changes.opened]) == (True, [9])
    await staying.leave()


async def test_an_invalid_peer_message_changes_nothing(instant: Running) -> None:
    node = instant
    elsewhere = OtherNode(node)
    for payload in (b"\xff\xff", b"", relay_pb2.Relay(reply=relay_pb2.Reply(question=4)).SerializeToString()):
        node.node.events.peer_message("node-2", payload)
    node.node.events.peer_message("node-3", b"whatever")
    elsewhere.opens(session=5, instance=7)
    await until(lambda: node.node.parts.data.checks.producers.has(("bank-a", "")))


async def test_a_session_closed_twice_does_not_discard_the_rest_of_the_message(instant: Running) -> None:
    elsewhere = OtherNode(instant)
    elsewhere.opens(session=5, instance=7)
    opened = relay_pb2.Opened(session=6, producer_group="bank-x", instance=8)
    elsewhere.says(relay_pb2.Relay(session_changes=relay_pb2.SessionChanges(closed=[5, 5], opened=[opened])))
    producers = instant.node.parts.data.checks.producers
    assert (producers.has(("bank-a", "")), producers.has(("bank-x", ""))) == (False, True)


async def test_a_peer_message_with_too_many_sessions_is_ignored(instant: Running) -> None:
    """Millions of sessions fit into one frame, and each would take many times its encoded size in memory."""
    elsewhere = OtherNode(instant)
    opened = [relay_pb2.Opened(session=number, producer_group="bank-x", instance=1) for number in range(1, 10_000)]
    elsewhere.says(
        relay_pb2.Relay(
            session_changes=relay_pb2.SessionChanges(
                opened=opened[: check_forwarder.ANNOUNCED_MAX], closed=range(check_forwarder.ANNOUNCED_MAX)
            )
        )
    )
    producers = instant.node.parts.data.checks.producers
    assert producers.has(("bank-x", ""))
    elsewhere.says(relay_pb2.Relay(session_changes=relay_pb2.SessionChanges(replaces_all=True)))
    elsewhere.says(relay_pb2.Relay(session_changes=relay_pb2.SessionChanges(opened=opened)))
    assert not producers.has(("bank-x", ""))


async def test_a_group_whose_producers_are_busy_holds_up_no_other(instant_eager: Running) -> None:
    node = instant_eager
    await node.create_topic(queue_count=1)
    busy = await Producer(node, instance=7).start()
    for sequence in range(1, 9):
        await prepare(node, "a", sequence=sequence)
    await busy.check()
    await busy.check()
    reply = await node.messaging.Prepare(
        messaging_pb2.PrepareRequest(
            identity=messaging_pb2.FrameIdentity(instance=21, sequence=1),
            producer_group="bank-b",
            batches=[messaging_pb2.Batch(header=_header(), records=_records())],
            check_after_ms=1_000,
        )
    )
    other = await Producer(node, instance=21, group="bank-b").start()
    check = await other.check()
    assert check.half == reply.batches[0]
    await other.answer(check, commit=b"\x01")
    await wait_for_state(node, id_of(0, instance=21), COMMITTED)
    # Checks that wait for a busy producer stay queued, and are not rescheduled repeatedly.
    put_off = [check for command in recorded(node) for check in command.checks if not check.counted]
    assert put_off == []


def _header() -> messaging_pb2.BatchHeader:
    return messaging_pb2.BatchHeader(
        topic="transfers", queue=0, queue_count=1, record_lengths=[messaging_pb2.Record(body=b"b").ByteSize()]
    )


def _records() -> messaging_pb2.RecordBatch:
    return messaging_pb2.RecordBatch(records=[messaging_pb2.Record(body=b"b")])


async def test_after_a_day_without_a_producer_all_transactions_remain_and_are_checked_at_once(
    instant_eager: Running,
) -> None:
    node = instant_eager
    await node.create_topic(queue_count=1)
    halves = 12
    for sequence in range(1, halves + 1):
        await prepare(node, "a", sequence=sequence)
    begun_ms = now_ms()
    shard = next(each for each in node.host.shards.values() if lookup.in_doubt_total(each.view))
    for hours in range(1, 25):
        # The clock moves only when the test moves it, so any check that is sent now was sent without waiting.
        clock_ms = begun_ms + hours * HOUR_MS
        node.host.now_ms = lambda clock_ms=clock_ms: clock_ms
        node.node.parts.data.checks.began_to_lead(shard.number)
        await until(lambda: lookup.next_check_ms(shard.view) > shard.clock_ms)
    assert lookup.in_doubt_total(shard.view) == lookup.unanswered_total(shard.view) == halves
    listed = await node.admin.ListTransactions(
        admin_pb2.ListTransactionsRequest(unanswered=True, older_ms=23 * HOUR_MS)
    )
    assert len(listed.transactions) == listed.unanswered_total == halves
    assert not (
        await node.admin.ListTransactions(admin_pb2.ListTransactionsRequest(older_ms=25 * HOUR_MS))
    ).transactions
    assert f'tallymq_transactions_unanswered{{shard="{shard.number}"}} {halves}.0' in node.node._metrics.page().decode()
    producer = await Producer(node, instance=8).start()
    for _ in range(halves):
        await producer.answer(await producer.check(), roll_back=b"\x01")
    for sequence in range(1, halves + 1):
        await wait_for_state(node, id_of(0, sequence=sequence), ROLLED_BACK)
    assert lookup.unanswered_total(shard.view) == 0
    assert shard.clock_ms == begun_ms + 24 * HOUR_MS


async def test_a_returning_producer_resets_the_check_backoff(instant_eager: Running) -> None:
    node = instant_eager
    await node.create_topic(queue_count=1)
    await prepare(node, "a")
    later_ms = now_ms() + 24 * HOUR_MS
    node.host.now_ms = lambda: later_ms
    node.node.parts.data.checks.began_to_lead(0)
    for shard in node.host.shards:
        node.node.parts.data.checks.began_to_lead(shard)
    await until(lambda: any(check.counted for command in recorded(node) for check in command.checks))
    away = recorded(node)[-1].checks[0]
    assert away.next_check_ms - later_ms > 200_000
    silent = await Producer(node, instance=8).start()
    await silent.check()
    await until(lambda: recorded(node)[-1].checks[0].asked)
    assert recorded(node)[-1].checks[0].next_check_ms - later_ms <= 5_000
    await silent.leave()


async def test_a_check_whose_answer_has_decided_is_not_called_unanswered(instant_eager: Running) -> None:
    node = instant_eager

    async def timeline():
        return {event.kind: event for event in await events(node, id_of(0))}

    await node.create_topic(queue_count=1)
    producer = await Producer(node, instance=7).start()
    await prepare(node, "a")
    check = await producer.check()
    await moved(node, at_least=1)
    await producer.answer(check, commit=b"\1")
    async with asyncio.timeout(60):
        while E.TRANSACTION_EVENT_KIND_DECIDED not in (found := await timeline()):
            pass
    assert found[E.TRANSACTION_EVENT_KIND_CHECKED].text == ""
    await producer.leave()


async def test_the_timeline_tells_who_did_what(instant_eager: Running) -> None:
    node = instant_eager
    await node.create_topic(queue_count=1)
    producer = await Producer(node, instance=7).start()
    await prepare(node, "a", "b")
    await producer.answer(await producer.check())
    await moved(node, at_least=2)
    kinds = {event.kind: event for event in await events(node, id_of(0))}
    assert kinds[E.TRANSACTION_EVENT_KIND_PREPARED].by == "instance 0000000000000007, group bank-a"
    checked = kinds[E.TRANSACTION_EVENT_KIND_CHECKED]
    assert (checked.by, checked.checks) == ("instance 0000000000000007 at node-1", 1)
    assert 0 < checked.time_ms == checked.last_time_ms
    assert kinds[E.TRANSACTION_EVENT_KIND_LEFT_IN_DOUBT].checks == 1
    await node.admin.DecideTransaction(
        admin_pb2.DecideTransactionRequest(transaction_id=id_of(0), commit=True, operator="ann", reason="call 17: yes")
    )
    fetched = await node.messaging.Fetch(
        messaging_pb2.FetchRequest(consumer_group="bank-b", topic="transfers", consumer=1)
    )
    last = (await events(node, id_of(0)))[-3:]
    assert [(event.kind, event.by, event.text) for event in last] == [
        (E.TRANSACTION_EVENT_KIND_DECIDED, "operator ann", "commit: call 17: yes"),
        (E.TRANSACTION_EVENT_KIND_VISIBLE, "", ""),
        (E.TRANSACTION_EVENT_KIND_DELIVERED, "bank-b", ""),
    ]
    leased = fetched.deliveries[0]
    done = messaging_pb2.LeasedRange(
        topic="transfers", queue=0, lease=leased.lease, first_offset=leased.first_offset, count=1
    )
    await node.messaging.Acknowledge(messaging_pb2.AcknowledgeRequest(consumer_group="bank-b", ranges=[done]))
    assert (await events(node, id_of(0)))[-1].kind == E.TRANSACTION_EVENT_KIND_ACKNOWLEDGED


async def test_sessions_that_open_in_a_storm_are_announced_together(instant: Running, monkeypatch) -> None:
    monkeypatch.setattr(check_forwarder, "ANNOUNCE_PAUSE_S", 3_600)
    elsewhere, forwarder = OtherNode(instant), instant.node.parts.data.checks.forwarder
    await elsewhere.hears()
    producers = [await Producer(instant, instance=instance).start() for instance in (1, 2, 3)]
    forwarder._announce()
    heard = [(await elsewhere.hears()).session_changes.opened for _ in range(2)]
    assert [sorted(each.instance for each in opened) for opened in heard] == [[1], [2, 3]]
    for producer in producers:
        await producer.leave()
