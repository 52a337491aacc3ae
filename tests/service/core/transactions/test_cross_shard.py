"""Cross-shard transactions at the wire level: from a client in any language, and between nodes."""

import asyncio
from pathlib import Path

import grpc
import pytest
from structlog.testing import capture_logs

from tallymq.proto import admin_pb2, messaging_pb2, relay_pb2
from tallymq.service.server.node import now_ms
from tallymq.txn.queries import cross_shard, lookup
from tests.support.other_node import OtherNode
from tests.support.service.bootstrapped import MEMBERS
from tests.support.service.cross_shard import AWAY, GROUP, HOME, INSTANCE, Transaction, commit, frame, handle
from tests.support.service.running import SECONDS, Running, batch, bodies, error_info, running
from tests.support.waiting import until

M = messaging_pb2
DECIDED = relay_pb2.PART_OUTCOME_DECIDED


def cross_shard_frame(transaction: Transaction, sequence: int) -> M.PrepareRequest:
    request = frame(transaction.now_ms, HOME, sequence, "e")
    request.participants.SetInParent()
    return request


def id_of(sequence: int, position: int = 0) -> bytes:
    return INSTANCE.to_bytes(8, "big") + sequence.to_bytes(4, "big") + position.to_bytes(4, "big")


async def test_it_becomes_visible_on_all_shards_once_its_coordinator_is_committed(node: Running) -> None:
    transaction = Transaction(node, await node.create_topic())
    part = await transaction.take_part()
    whole = await transaction.coordinate(*part.batches)
    assert (part.joint, whole.joint) == (True, True)
    for wrong, reason in (
        (handle(part.batches[0], 1), "NOT_COORDINATOR"),
        (handle(whole.batches[0], 2, record=1), "NOT_COORDINATOR"),
        (handle(whole.batches[0], 2, record=2), "WRONG_HANDLE"),
    ):
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await commit(node, wrong)
        assert error_info(refused.value).reason == reason
    assert transaction.visible() == [0, 0]
    await commit(node, handle(whole.batches[0], 2))
    await until(lambda: transaction.visible() == [2, 2])
    await until(lambda: cross_shard.shards_with_undelivered(transaction.view(HOME)) == [])
    await commit(node, handle(whole.batches[0], 2))


async def test_a_participant_without_a_coordinator_is_rolled_back_and_fences_it(node: Running) -> None:
    transaction = Transaction(node, await node.create_topic())
    part = await transaction.take_part()
    now = admin_pb2.CheckTransactionRequest(transaction_id=id_of(1))
    await node.admin.CheckTransaction(now, timeout=SECONDS)
    view = transaction.view(AWAY)
    await until(lambda: lookup.in_doubt_total(view) == 0)
    with pytest.raises(grpc.aio.AioRpcError) as late:
        await transaction.coordinate(*part.batches)
    assert error_info(late.value).reason == "FENCED"
    shown = await node.admin.GetTransaction(admin_pb2.GetTransactionRequest(transaction_id=id_of(1)), timeout=SECONDS)
    assert (shown.transaction.state, shown.transaction.decided_by) == (
        admin_pb2.TRANSACTION_STATE_ROLLED_BACK,
        "coordinator",
    )
    assert shown.events[0].text == f"part of transaction {id_of(2).hex()}"


async def test_an_operator_decides_by_a_coordinator_message_and_not_by_a_participants(node: Running) -> None:
    transaction = Transaction(node, await node.create_topic())
    part = await transaction.take_part()

    async def listed() -> list[bytes]:
        reply = await node.admin.ListTransactions(admin_pb2.ListTransactionsRequest(in_doubt=True), timeout=SECONDS)
        return [each.transaction_id for each in reply.transactions]

    assert await listed() == [id_of(1)], "without its coordinator, a participant stands for itself"
    await transaction.coordinate(*part.batches)
    assert await listed() == [id_of(2)]
    shown = await node.admin.GetTransaction(admin_pb2.GetTransactionRequest(transaction_id=id_of(2)), timeout=SECONDS)
    assert shown.events[0].text == "4 messages on transfers"

    def decide(transaction_id: bytes) -> admin_pb2.DecideTransactionRequest:
        return admin_pb2.DecideTransactionRequest(
            transaction_id=transaction_id, commit=True, operator="han", reason="call from the bank"
        )

    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await node.admin.DecideTransaction(decide(id_of(1, 1)), timeout=SECONDS)
    assert error_info(refused.value).reason == "NOT_COORDINATOR"
    assert id_of(2).hex() in str(refused.value.details())
    await node.admin.DecideTransaction(decide(id_of(2, 1)), timeout=SECONDS)
    await until(lambda: transaction.visible() == [2, 2])


async def test_a_coordinator_does_not_show_a_half_batch_that_it_wrongly_lists(node: Running) -> None:
    transaction = Transaction(node, await node.create_topic())
    request = frame(transaction.now_ms, AWAY, 9, "of another")
    request.producer_group = "bank-z"
    await transaction.coordinate(*(await node.messaging.Prepare(request, timeout=SECONDS)).batches)
    shown = await node.admin.GetTransaction(admin_pb2.GetTransactionRequest(transaction_id=id_of(2)), timeout=SECONDS)
    assert shown.events[0].text == "2 messages on transfers; further messages could not be read"


async def test_an_operator_triggers_a_check_by_any_coordinator_message(node: Running) -> None:
    """This includes a message of a participant. The check is about the coordinator, which stands for all of them."""
    transaction = Transaction(node, await node.create_topic())
    more = await node.create_topic("receipts")
    request = cross_shard_frame(transaction, 2)
    queue = list(more.queue_shards).index(transaction.home)
    request.batches.append(batch("receipts", bodies("f"), queue, 4))
    stored = await node.messaging.Prepare(request, timeout=SECONDS)
    first, follower = stored.batches

    def next_check_ms() -> int:
        half = lookup.half(transaction.view(HOME), first.index, first.batch)
        assert half is not None
        return half.next_check_ms

    assert follower.first_position == 1
    before_ms = next_check_ms()
    asked = admin_pb2.CheckTransactionRequest(transaction_id=id_of(2, 1))
    await node.admin.CheckTransaction(asked, timeout=SECONDS)
    assert next_check_ms() != before_ms


async def test_an_unknown_shard_or_too_many_participants_are_rejected(node: Running) -> None:
    transaction = Transaction(node, await node.create_topic())
    before = node.state()
    for half in (M.HalfBatch(shard=4_095, index=1), M.HalfBatch(shard=4, index=1)):
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await transaction.coordinate(half)
        assert error_info(refused.value).reason == "WRONG_HANDLE"
    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await transaction.coordinate(*(M.HalfBatch(shard=0, index=index) for index in range(1, 1_026)))
    assert error_info(refused.value).reason == "TOO_MANY_ITEMS"
    for missing in ("instance", "deadline_ms"):
        request = frame(now_ms(), HOME, 2, "a")
        request.identity.ClearField(missing)
        request.participants.halves.add(shard=0, index=1, batch=0)
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await node.messaging.Prepare(request, timeout=SECONDS)
        assert error_info(refused.value).reason == "MISSING_FIELD"
    for named, reason in (
        (M.Coordinator(shard=0, instance=0, sequence=2, deadline_ms=now_ms()), "MISSING_FIELD"),
        (M.Coordinator(shard=0, instance=1, sequence=2), "MISSING_FIELD"),
        (M.Coordinator(shard=0, instance=1, sequence=2, deadline_ms=-5), "OUT_OF_RANGE"),
        (M.Coordinator(shard=9, instance=1, sequence=2, deadline_ms=now_ms()), "WRONG_HANDLE"),
        (M.Coordinator(shard=0, instance=1, sequence=2, deadline_ms=now_ms() + 3_600_000), "DEADLINE_TOO_FAR"),
    ):
        request = frame(now_ms(), AWAY, 1, "c")
        request.coordinator.CopyFrom(named)
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await node.messaging.Prepare(request, timeout=SECONDS)
        assert error_info(refused.value).reason == reason
    assert node.state() == before


async def test_a_node_that_does_not_lead_and_has_lost_a_member_lets_the_caller_retry(tmp_path: Path) -> None:
    async with running(tmp_path, instant=True, members=MEMBERS) as first:
        transaction = Transaction(first, await first.create_topic())
        for shard in first.host.shards:
            first.host.lead(shard, "node-2")
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await transaction.take_part()
        assert error_info(refused.value).reason == "NOT_LEADER"


async def test_a_down_node_does_not_block_it(leader: Running) -> None:
    transaction = Transaction(leader, await leader.create_topic())
    leader.host.connected -= {"node-2", "node-3"}
    part = await transaction.take_part()
    whole = await transaction.coordinate(*part.batches)
    await commit(leader, handle(whole.batches[0], 2))
    await until(lambda: lookup.in_doubt_total(transaction.view(AWAY)) == 0)
    assert transaction.visible() == [2, 2]


async def test_members_are_checked_once_however_many_shards_differ(
    instant: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, looks = instant.node.parts.cluster, []
    held = cluster.held
    monkeypatch.setattr(cluster.versions, "_local_shards", lambda: looks.append(1) or held())
    for looked in (1, 2):
        for number in cluster.shards:
            instant.node.events.membership_changed(number)
        await asyncio.sleep(0)
        assert len(looks) == looked


def metrics_of(node: Running) -> list[str]:
    return node.node.parts.core.metrics.page().decode().splitlines()


def report(of: relay_pb2.ResolutionRequest, *outcomes: int, **other: int) -> relay_pb2.ResolutionReply:
    return relay_pb2.ResolutionReply(**{"request_id": of.request_id, "shard": of.shard} | other, outcomes=outcomes)


async def heard(other: OtherNode, kind: str) -> relay_pb2.Relay:
    """Return the next message of this kind that is sent to the other node."""
    while True:
        said = await other.hears()
        if said.WhichOneof("what") == kind:
            return said


async def test_a_remote_participant_is_notified_until_it_confirms(instant: Running) -> None:
    other = OtherNode(instant)
    transaction = Transaction(instant, await instant.create_topic())
    part = await transaction.take_part()
    whole = await transaction.coordinate(*part.batches)
    instant.host.lead(transaction.away, "node-2")
    await commit(instant, handle(whole.batches[0], 2))
    view = transaction.view(HOME)
    first = (await heard(other, "resolution_request")).resolution_request
    (told,) = first.resolve.resolutions
    half = part.batches[0]
    assert (first.shard, told.index, told.batch, told.commit) == (transaction.away, half.index, half.batch, True)
    assert (told.coordinator.shard, told.coordinator.instance, told.coordinator.sequence) == (
        transaction.home,
        INSTANCE,
        2,
    )
    assert told.producer_group == GROUP
    # An invalid report is not a confirmation.
    other.says(relay_pb2.Relay(resolution_reply=report(first, DECIDED, request_id=first.request_id ^ 1)))
    other.says(relay_pb2.Relay(resolution_reply=report(first, DECIDED, DECIDED)))
    again = (await heard(other, "resolution_request")).resolution_request
    assert again.resolve == first.resolve
    assert cross_shard.shards_with_undelivered(view) == [transaction.away]
    other.says(relay_pb2.Relay(resolution_reply=report(again, DECIDED)))
    await until(lambda: cross_shard.shards_with_undelivered(view) == [])


async def test_a_participant_of_what_stays_in_doubt_asks_once_an_hour(instant: Running) -> None:
    """The participant is notified of the decision anyway, and a million of them may wait for a week."""
    transaction = Transaction(instant, await instant.create_topic())
    part = await transaction.take_part()
    await transaction.coordinate(*part.batches)
    half = part.batches[0]

    def next_check_ms() -> int:
        found = lookup.half(transaction.view(AWAY), half.index, half.batch)
        assert found is not None
        return found.next_check_ms

    later_ms = transaction.now_ms + 86_400_000
    instant.host.now_ms = lambda: later_ms
    instant.node.parts.shards.resolvers.began_to_lead(transaction.away)
    await until(lambda: next_check_ms() > later_ms)
    assert 0.8 * 3_600_000 <= next_check_ms() - later_ms <= 3_600_000


async def test_a_resolve_rpc_from_a_peer_is_applied_and_confirmed(instant: Running) -> None:
    other = OtherNode(instant)
    transaction = Transaction(instant, await instant.create_topic())
    part = await transaction.take_part()
    half = part.batches[0]
    named = M.Coordinator(
        shard=transaction.home, instance=INSTANCE, sequence=2, deadline_ms=transaction.now_ms + 60_000
    )
    listed = M.Participant(shard=transaction.away, index=half.index, batch=half.batch)
    question = relay_pb2.Inquiry(participant=listed, coordinator=named, producer_group=GROUP)
    asked = relay_pb2.ResolutionRequest(
        request_id=5, shard=transaction.home, inquire=relay_pb2.Questions(questions=[question])
    )
    other.says(relay_pb2.Relay(resolution_request=asked))
    found = (await heard(other, "resolution_reply")).resolution_reply
    assert found == report(asked, relay_pb2.PART_OUTCOME_ROLLED_BACK)
    resolution = relay_pb2.Resolution(
        index=half.index, batch=half.batch, coordinator=named, producer_group=GROUP, commit=False
    )
    told = relay_pb2.ResolutionRequest(
        request_id=6, shard=transaction.away, resolve=relay_pb2.Resolutions(resolutions=[resolution] * 2)
    )
    other.says(relay_pb2.Relay(resolution_request=told))
    found = (await heard(other, "resolution_reply")).resolution_reply
    assert found == report(told, DECIDED, DECIDED)
    assert lookup.in_doubt_total(transaction.view(AWAY)) == 0
    assert "tallymq_resolutions_refused_total 0.0" in metrics_of(instant)
    told.resolve.resolutions.add().CopyFrom(resolution)
    for wrong in told.resolve.resolutions[:2]:
        wrong.commit = True
    with capture_logs() as logs:
        other.says(relay_pb2.Relay(resolution_request=told))
        found = (await heard(other, "resolution_reply")).resolution_reply
    assert found == report(told, relay_pb2.PART_OUTCOME_REFUSED, relay_pb2.PART_OUTCOME_REFUSED, DECIDED)
    assert "tallymq_resolutions_refused_total 2.0" in metrics_of(instant)
    # One log line for each would let a client fill the disk.
    assert [line["participants"] for line in logs if line["log_level"] == "error"] == [2]


async def test_the_next_leader_resumes_undelivered_decisions(instant: Running) -> None:
    transaction = Transaction(instant, await instant.create_topic())
    part = await transaction.take_part()
    whole = await transaction.coordinate(*part.batches)
    instant.host.lead(transaction.away, "node-2")
    await commit(instant, handle(whole.batches[0], 2))
    instant.host.lead(transaction.home, "node-2")
    instant.host.lead(transaction.away, "node-1")
    assert transaction.visible() == [2, 0]
    instant.host.lead(transaction.home, "node-1")
    await until(lambda: transaction.visible() == [2, 2])
