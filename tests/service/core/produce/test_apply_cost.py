"""Large decisions and timers that are due together are split into chunks of bounded apply cost."""

import grpc
import pytest

from tallymq.proto import messaging_pb2
from tallymq.raftlog.errors import NotLeader
from tallymq.service.server.node import now_ms
from tallymq.txn.model.commands import Decide, Expire
from tallymq.txn.queries import apply_cost, lookup
from tests.support.service.checks import Clock
from tests.support.service.publishing import keyed, keys_of_queue, make_ordered_topic
from tests.support.service.running import SECONDS, Running, batch, error_info
from tests.support.waiting import until

M = messaging_pb2
KEYS = keys_of_queue(0, 40)


@pytest.fixture
async def ordered(instant: Running, monkeypatch: pytest.MonkeyPatch) -> Running:
    """A node with a key-ordered topic and a limit of 100 records per entry."""
    monkeypatch.setattr(apply_cost, "APPLY_COST_MAX", 100)
    await make_ordered_topic(instant)
    return instant


def frame(sequence: int, *participants: M.Participant) -> M.PrepareRequest:
    """A transaction of 40 messages."""
    identity = M.FrameIdentity(instance=7, sequence=sequence, deadline_ms=now_ms() + 60_000)
    request = M.PrepareRequest(identity=identity, producer_group="p", batches=[batch("rows", keyed(*KEYS), 0, 4)])
    request.participants.SetInParent()
    request.participants.halves.extend(participants)
    return request


async def prepare(node: Running, sequence: int) -> M.Handle:
    """Store a transaction and return its handle."""
    half = (await node.messaging.Prepare(frame(sequence), timeout=SECONDS)).batches[0]
    return M.Handle(shard=half.shard, index=half.index, batch=half.batch, record=0, instance=7, sequence=sequence)


def decided(node: Running, shard: int) -> list[int]:
    """Return the number of decisions in each entry."""
    return [len(command.decisions) for command in node.host.shards[shard].commands if isinstance(command, Decide)]


async def test_many_large_transactions_are_decided_in_chunks(ordered: Running) -> None:
    handles = [await prepare(ordered, sequence) for sequence in range(1, 6)]
    await ordered.messaging.Commit(M.CommitRequest(producer_group="p", handles=handles), timeout=SECONDS)
    assert decided(ordered, handles[0].shard) == [2, 2, 1]
    assert lookup.in_doubt_total(ordered.host.shards[handles[0].shard].view) == 0


async def test_a_leader_change_between_chunks_gives_an_unknown_outcome(ordered: Running) -> None:
    handles = [await prepare(ordered, sequence) for sequence in range(1, 4)]
    shard = ordered.host.shards[handles[0].shard]
    request = M.CommitRequest(producer_group="p", handles=handles)
    whole = shard.propose

    def propose(*words: object) -> object:
        if decided(ordered, shard.number):
            raise NotLeader("node-2")
        return whole(*words)

    shard.propose = propose
    with pytest.raises(grpc.aio.AioRpcError) as failed:
        await ordered.messaging.Commit(request, timeout=SECONDS)
    info = error_info(failed.value)
    assert (info.reason, info.metadata["definite"]) == ("OUTCOME_UNKNOWN", "false")
    shard.propose = whole
    await ordered.messaging.Commit(request, timeout=SECONDS)
    assert lookup.in_doubt_total(shard.view) == 0


async def test_a_transaction_above_the_apply_cost_limit_is_rejected_before_it_is_stored(
    ordered: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tallymq.service.core.produce.cross_shard.TRANSACTION_COST_MAX", 100)
    first = (await ordered.messaging.Prepare(frame(1), timeout=SECONDS)).batches[0]
    named = [M.Participant(shard=first.shard, index=first.index, batch=0)]
    await ordered.messaging.Prepare(frame(2, *named), timeout=SECONDS)
    named += [M.Participant(shard=first.shard, index=first.index + 1, batch=0)] * 2
    not_yet = M.Participant(shard=first.shard, index=first.index + 100, batch=0)
    for listed, reason, words in (
        (named, "TOO_MANY_ITEMS", "too many key-ordered or delayed messages"),
        (named * 400, "TOO_MANY_ITEMS", "too many queues"),
        ([not_yet], "WRONG_HANDLE", "not stored yet"),
    ):
        with pytest.raises(grpc.aio.AioRpcError, match=words) as refused:
            await ordered.messaging.Prepare(frame(3, *listed), timeout=SECONDS)
        assert error_info(refused.value).reason == reason


async def test_messages_delayed_until_one_moment_are_released_in_chunks(ordered: Running) -> None:
    clock = Clock(ordered)
    due_ms = clock.begun_ms + 60_000
    for _ in range(5):
        delayed = batch("rows", keyed(*KEYS), 0, 4, delivery_times_ms=(due_ms,) * len(KEYS))
        reply = await ordered.messaging.Publish(M.PublishRequest(batches=[delayed]), timeout=SECONDS)
    assert reply.batches
    clock.put(60_000)
    for number in ordered.host.shards:
        ordered.node.parts.shards.timers[number].alarm.ring()

    def come() -> int:
        found = (lookup.queue(shard.view, "rows", 0) for shard in ordered.host.shards.values())
        return max(info.next_offset for info in found if info is not None)

    await until(lambda: come() == 5 * len(KEYS))
    entries = [command for shard in ordered.host.shards.values() for command in shard.commands]
    assert [entry.limit for entry in entries if isinstance(entry, Expire)][:2] == [2, 2]


async def decide(node: Running, *decisions: M.Decision) -> M.ProduceReply:
    stream = node.messaging.Produce(timeout=SECONDS)
    await stream.write(M.ProduceRequest(decide=M.DecideRequest(producer_group="p", decisions=decisions)))
    reply: M.ProduceReply = await stream.read()
    stream.cancel()
    return reply


def deciding(handle: M.Handle, **bits: bytes) -> M.Decision:
    return M.Decision(shard=handle.shard, index=handle.index, instance=7, sequence=handle.sequence, **bits)


async def test_a_decision_for_an_unknown_transaction_needs_no_entry(ordered: Running) -> None:
    """An unapplied half batch would have to be assumed to be of maximum size, so each would need its own entry."""
    known = await prepare(ordered, 1)
    shard = ordered.host.shards[known.shard]
    for decisions in ([deciding(known, commit_bits=b"\x01")], []):
        guessed = [M.Decision(shard=shard.number, index=shard.applied_index + number) for number in (1, 2, 3)]
        reply = await decide(ordered, *guessed, *decisions)
        refusals = [result.refusal.name for result in reply.decide.results]
        assert refusals == ["HANDLE_EXPIRED"] * 3 + [""] * len(decisions)
    assert decided(ordered, known.shard) == [1]


async def test_a_deposed_leader_does_not_report_a_transaction_as_unknown(ordered: Running) -> None:
    """Another leader may have stored the half meanwhile."""
    known = await prepare(ordered, 1)
    shard = ordered.host.shards[known.shard]

    def nobody_answers() -> None:
        raise NotLeader("node-2")

    shard.read_barrier = nobody_answers
    unknown = M.Decision(shard=shard.number, index=shard.applied_index + 1)
    reply = await decide(ordered, deciding(known, commit_bits=b"\x01"), unknown)
    assert (reply.refusal.name, reply.refusal.definite) == ("NOT_LEADER", True)
    assert decided(ordered, known.shard) == []


async def test_contradictory_decisions_are_rejected_across_chunks(ordered: Running) -> None:
    handles = [await prepare(ordered, sequence) for sequence in range(1, 4)]
    opposite = deciding(handles[0], roll_back_bits=b"\x01")
    reply = await decide(ordered, *[deciding(handle, commit_bits=b"\x01") for handle in handles], opposite)
    assert reply.refusal.name == "CONTRADICTION"
    assert decided(ordered, handles[0].shard) == []
