"""Checks: which producer is asked about a transaction in doubt, what its answer does, and that none is dropped."""

import grpc
import pytest
from structlog.testing import capture_logs

from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.raftlog.errors import BodyDamaged
from tallymq.service.server.node import now_ms
from tallymq.txn.model.types import Reference
from tests.support.service.checks import (
    COMMITTED,
    IN_DOUBT,
    ROLLED_BACK,
    Producer,
    id_of,
    moved,
    prepare,
    recorded,
    transaction,
    wait_for_state,
)
from tests.support.service.running import Running, error_info
from tests.support.waiting import until

M, A = messaging_pb2, admin_pb2


async def test_an_undecided_half_is_checked_and_the_answer_decides(node: Running) -> None:
    await node.create_topic(queue_count=1)
    producer = await Producer(node).start()
    half = await prepare(node, "yes", "no")
    check = await producer.check()
    assert check.half == half
    assert (check.instance, check.sequence, check.attempt, check.topic) == (7, 1, 1, "transfers")
    assert check.in_doubt_bits == b"\x03"
    assert check.records.records == []
    await producer.answer(check, commit=b"\x01", roll_back=b"\x02")
    committed = await wait_for_state(node, id_of(0), COMMITTED)
    rolled_back = await wait_for_state(node, id_of(1), ROLLED_BACK)
    assert (committed.decided_by, rolled_back.decided_by) == ("check", "check")
    browsed = await node.admin.Browse(A.BrowseRequest(topic="transfers"))
    assert [r.body for d in browsed.deliveries for r in d.records.records] == [b"yes"]
    await producer.leave()


async def test_an_unknown_answer_leaves_it_in_doubt_and_it_is_asked_again(instant_eager: Running) -> None:
    node = instant_eager
    await node.create_topic(queue_count=1)
    producer = await Producer(node).start()
    await prepare(node, "a")
    check = await producer.check()
    await producer.answer(check)
    assert (await transaction(node, id_of(0))).state == IN_DOUBT
    # An operator does not have to wait for the backoff.
    await moved(node, at_least=2)
    asked = await node.admin.CheckTransaction(A.CheckTransactionRequest(transaction_id=id_of(0)))
    assert asked.sessions == 1
    again = await producer.check()
    assert again.attempt == 2
    await producer.answer(again, roll_back=b"\x01")
    await wait_for_state(node, id_of(0), ROLLED_BACK)


async def test_the_preparing_instance_is_asked_before_any_other(node: Running) -> None:
    await node.create_topic(queue_count=1)
    other = await Producer(node, instance=8).start()
    own = await Producer(node, instance=7).start()
    await prepare(node, "a")
    check = await own.check()
    await own.answer(check, commit=b"\x01")
    await wait_for_state(node, id_of(0), COMMITTED)
    await other.leave()


@pytest.mark.sample(1, rest="long")
async def test_when_the_instance_is_gone_another_producer_of_the_group_is_asked(node: Running) -> None:
    await node.create_topic(queue_count=1)
    own = await Producer(node, instance=7).start()
    await prepare(node, "a")
    await own.leave()
    stranger = await Producer(node, instance=9, group="bank-z").start()
    other = await Producer(node, instance=8).start()
    check = await other.check()
    assert check.instance == 7
    await other.answer(check, commit=b"\x01")
    await wait_for_state(node, id_of(0), COMMITTED)
    await stranger.leave()


async def test_a_producer_that_cannot_tell_is_not_asked_twice_in_a_row(
    instant_eager: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tallymq.txn.messages.check_backoff.UNKNOWN_WAIT_MS_MAX", 10)
    await instant_eager.create_topic(queue_count=1)
    foreign = await Producer(instant_eager, instance=8).start()
    await prepare(instant_eager, "a")
    check = await foreign.check()
    other = await Producer(instant_eager, instance=9).start()
    await foreign.answer(check)
    assert (await other.check()).attempt == check.attempt + 1


async def test_a_returning_producer_gets_unanswered_checks_at_once(instant_eager: Running) -> None:
    node = instant_eager
    await node.create_topic(queue_count=1)
    await prepare(node, "a")
    await moved(node, at_least=1)
    # The backoff alone would delay the next check by seconds. Both waits end well before that.
    await until(lambda: any(check.counted for command in recorded(node) for check in command.checks))
    producer = await Producer(node, instance=8).start()
    await producer.answer(await producer.check(), commit=b"\x01")
    await wait_for_state(node, id_of(0), COMMITTED)


async def test_a_returning_producer_is_not_flooded(instant_eager: Running) -> None:
    node = instant_eager
    await node.create_topic(queue_count=1)
    for sequence in range(1, 9):
        await prepare(node, "a", sequence=sequence)
    await until(lambda: sum(check.counted for command in recorded(node) for check in command.checks) >= 8)
    producer = await Producer(node, instance=8).start()
    open_checks = [await producer.check(), await producer.check()]
    assert node.node.parts.data.checks.producers.next_ready(("bank-a", "")) is None
    for answered in range(1, 9):
        await producer.answer(open_checks.pop(0), commit=b"\x01")
        if answered <= 6:
            open_checks.append(await producer.check())
    for sequence in range(1, 9):
        await wait_for_state(node, id_of(0, sequence=sequence), COMMITTED)


async def test_checks_carry_the_records_for_custom_check_code(node: Running) -> None:
    await node.create_topic(queue_count=1)
    producer = await Producer(node, wants_records=True).start()
    half = await prepare(node, "a", "b", "c")
    handle = M.Handle(shard=half.shard, index=half.index, batch=half.batch, record=1, instance=7, sequence=1)
    await node.messaging.Commit(M.CommitRequest(producer_group="bank-a", handles=[handle]))
    check = await producer.check()
    assert check.in_doubt_bits == b"\x05"
    assert [record.body for record in check.records.records] == [b"a", b"c"]
    await producer.leave()


async def test_an_answer_with_bits_that_were_not_asked_about_ends_the_session_and_decides_nothing(
    node: Running,
) -> None:
    await node.create_topic(queue_count=1)
    producer = await Producer(node).start()
    await prepare(node, "a")
    check = await producer.check()
    await producer.answer(check, commit=b"\x03")
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await producer.read()
    assert error_info(caught.value).reason == "UNKNOWN_CHECK"
    assert (await transaction(node, id_of(0))).state == IN_DOUBT


async def test_an_operator_decides_and_the_reason_is_kept(node: Running) -> None:
    await node.create_topic(queue_count=1)
    await prepare(node, "a", "b")
    with capture_logs() as said:
        reply = await node.admin.DecideTransaction(
            A.DecideTransactionRequest(transaction_id=id_of(0), commit=True, operator="ann", reason="call 17")
        )
    assert [line for line in said if line["event"] == "an operator decided a transaction"] == [
        {
            "event": "an operator decided a transaction",
            "log_level": "info",
            "transaction": id_of(0).hex(),
            "outcome": "committed",
            "operator": "ann",
            "reason": "call 17",
        }
    ]
    assert (reply.transaction.state, reply.transaction.decided_by) == (COMMITTED, "operator ann: call 17")
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await node.admin.DecideTransaction(
            A.DecideTransactionRequest(transaction_id=id_of(0), commit=False, operator="ann", reason="oh no")
        )
    assert error_info(caught.value).reason == "ALREADY_COMMITTED"
    listed = await node.admin.ListTransactions(A.ListTransactionsRequest(in_doubt=True))
    assert [each.transaction_id for each in listed.transactions] == [id_of(1)]
    assert listed.in_doubt_total == 1


async def test_a_replica_without_a_leader_does_not_report_transactions_in_doubt(instant: Running) -> None:
    """Such a replica may be missing transactions in doubt, and would report that there are none."""
    (shard,) = (await instant.create_topic(queue_count=1)).queue_shards
    await prepare(instant, "a")
    other = next(number for number in instant.host.shards if number != shard)
    instant.host.lead(other, "")
    found = await instant.admin.GetTransaction(A.GetTransactionRequest(transaction_id=id_of(0)))
    assert found.transaction.state == IN_DOUBT, "another shard has nothing to do with it"
    instant.host.lead(other, "node-1")
    for leader, reason in (("node-2", ""), ("", "NOT_LEADER")):
        instant.host.lead(shard, leader)
        for ask in (
            instant.admin.ListTransactions(A.ListTransactionsRequest(in_doubt=True)),
            instant.admin.GetTransaction(A.GetTransactionRequest(transaction_id=id_of(0))),
        ):
            if reason:
                with pytest.raises(grpc.aio.AioRpcError) as refused:
                    await ask
                assert error_info(refused.value).reason == reason
            else:
                await ask


async def test_a_listing_is_read_page_by_page_without_gap_or_repetition(node: Running) -> None:
    await node.create_topic(queue_count=1)
    for sequence in range(1, 4):
        await prepare(node, "a", "b", "c", sequence=sequence)
    seen, after = [], b""
    while True:
        page = await node.admin.ListTransactions(A.ListTransactionsRequest(in_doubt=True, limit=2, after=after))
        seen += [each.transaction_id for each in page.transactions]
        after = page.next
        if not after:
            break
    assert seen == [id_of(position, sequence=sequence) for sequence in range(1, 4) for position in range(3)]


@pytest.mark.long
async def test_a_half_whose_bytes_are_damaged_does_not_keep_others_from_being_checked(instant_eager: Running) -> None:
    node = instant_eager
    await node.create_topic(queue_count=1)
    damaged = await prepare(node, "damaged", sequence=1)
    await prepare(node, "sound", sequence=2)
    whole = node.host.shards[damaged.shard].read

    def read(reference: Reference) -> bytes:
        if reference.index == damaged.index:
            raise BodyDamaged("a byte rotted")
        return whole(reference)

    node.host.shards[damaged.shard].read = read
    producer = await Producer(node, wants_records=True).start()
    check = await producer.check()
    assert check.sequence == 2
    await producer.answer(check, commit=b"\x01")
    await wait_for_state(node, id_of(0, sequence=2), COMMITTED)
    assert (await transaction(node, id_of(0, sequence=1))).state == IN_DOUBT
    # The attempt counts, so the backoff grows: the half may never become readable.
    tried = [check for command in recorded(node) for check in command.checks if check.index == damaged.index]
    assert tried
    assert all(check.counted and not check.asked for check in tried)
    await producer.leave()


async def test_unreadable_half_messages_are_logged_periodically_with_a_count(instant_eager: Running) -> None:
    """A bad disk can have thousands of them, including halves whose producers were absent for a while."""
    node, reads = instant_eager, list[Reference]()
    await node.create_topic(queue_count=1)
    (number,) = {(await prepare(node, "damaged", sequence=sequence)).shard for sequence in range(1, 4)}
    begun_ms = now_ms()

    def read(reference: Reference) -> bytes:
        reads.append(reference)
        raise BodyDamaged("a byte rotted")

    def look_after(hours: int) -> None:
        node.host.now_ms = lambda: begun_ms + hours * 3_600_000
        node.node.parts.data.checks.began_to_lead(number)

    node.host.shards[number].read = read
    look_after(hours=1)
    await until(lambda: sum(len(command.checks) for command in recorded(node)) >= 3)
    with capture_logs() as said:
        look_after(hours=2)
        producer = await Producer(node, wants_records=True).start()
        await until(lambda: len(reads) >= 3)
        look_after(hours=4)
        before = len(reads)
        await until(lambda: len(reads) > before)
        await producer.leave()
    lines = [(line["event"], line["times"]) for line in said if line["log_level"] == "error"]
    assert lines == [("half batch cannot be read", 1), ("half batch cannot be read", before)]
