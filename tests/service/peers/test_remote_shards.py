"""Shards without a local replica: leader announcements and peer queries."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import grpc
import msgspec
import pytest
from msgspec.structs import replace

from tallymq.proto import admin_pb2, messaging_pb2, relay_pb2
from tallymq.proto.broker_logic.groups import initial_position
from tallymq.proto.refusals import Error
from tallymq.raftlog.node.shard import LeaderHint
from tallymq.raftlog.transport.framing import SERVICE_BYTES_MAX
from tallymq.service.core.errors import Refused
from tallymq.service.core.queries import replica_queries, transaction_queries
from tallymq.service.core.queries.replica_queries import Members
from tallymq.service.core.queries.watching import wait_until
from tallymq.service.peers import remote_shards
from tallymq.service.peers import rpc as asking
from tallymq.service.server import wiring
from tallymq.txn.model.answers import HalfInfo, QueueInfo
from tallymq.txn.model.commands import EnsureQueue, PutGroup
from tallymq.txn.queries import lookup
from tallymq.txn.queries.transactions import Listed
from tests.support.other_node import OtherNode
from tests.support.service.checks import Producer, prepare
from tests.support.service.remote_shards import AWAY, MEMBERS, NAMES, answer, answers, asked
from tests.support.service.running import SECONDS, Running, error_info, running
from tests.support.waiting import until

pytestmark = pytest.mark.long

GROUP = PutGroup("bank-b", 3, 30_000, 1_000, 2_000)
RECORDS = 16_384
"""The maximum number of records in a batch."""


@pytest.fixture
async def spread(tmp_path: Path) -> AsyncIterator[Running]:
    """A node that leads all shards but one, whose replicas are on the three other nodes."""
    async with running(tmp_path, instant=True, members=MEMBERS, copies="3") as node:
        node.host.shards[AWAY].voters = NAMES[1:]
        node.host.shards[AWAY].leader = ""
        yield node


def leads(*led: tuple[int, int]) -> relay_pb2.Relay:
    return relay_pb2.Relay(leads=relay_pb2.Leads(led=[relay_pb2.Led(shard=shard, term=term) for shard, term in led]))


def test_the_later_term_wins_and_a_disconnected_node_leads_nothing() -> None:
    told = LeaderHint()
    told.leads("node-2", 5)
    told.leads("node-3", 4)
    assert (told.leader, told.term) == ("node-2", 5)
    told.gone("node-3")
    assert told.leader == "node-2"
    told.gone("node-2")
    assert (told.leader, told.term) == ("", 0)
    told.leads("node-3", 6)
    assert (told.leader, told.term) == ("node-3", 6), "also where the one before had told a term that never was"


async def led(other: OtherNode) -> dict[int, int]:
    """Return this node's next leadership announcement to a peer, as terms by shard."""
    while True:
        said = await other.hears()
        if said.WhichOneof("what") == "leads":
            return {each.shard: each.term for each in said.leads.led}


async def test_a_node_announces_its_shards_on_connection(spread: Running) -> None:
    other = OtherNode(spread)
    assert await led(other) == {0: 1, 1: 1, 2: 1}
    spread.host.lead(1, "node-2")
    spread.host.lead(2, "node-2")
    assert await led(other) == {1: 0, 2: 0}, "it leads them no more, and says so at once"
    spread.host.lead(1, "node-1")
    assert await led(other) == {1: 3}
    other.says(leads((AWAY, 7), (99, 1)))
    assert spread.host.shards[AWAY].leader_hint.leader == "node-2"
    other.says(leads((AWAY, 0)))
    assert spread.host.shards[AWAY].leader_hint.leader == "", "it stopped leading, and stays connected"
    other.says(leads((AWAY, 8)))
    assert spread.host.shards[AWAY].leader_hint.leader == "node-2"
    spread.node.events.peer_disconnected("node-2")
    assert spread.host.shards[AWAY].leader_hint.leader == ""
    other.says(leads((AWAY, 9)))
    assert spread.host.shards[AWAY].leader_hint.leader == "", "it is gone: that would be believed for long"


async def test_announcements_are_retried_after_congestion(spread: Running) -> None:
    other = OtherNode(spread)
    await led(other)
    spread.host.service_bytes_max = 0
    spread.host.lead(1, "node-2")
    await until(lambda: spread.node.parts.remote_shards._retries, "it to be refused")
    spread.host.lead(2, "node-2")
    spread.host.service_bytes_max = SERVICE_BYTES_MAX
    assert await led(other) == {1: 0, 2: 0}


async def test_nothing_is_announced_if_all_nodes_have_all_shards(instant: Running) -> None:
    other = OtherNode(instant)
    assert (await other.hears()).session_changes.replaces_all
    instant.host.lead(1, "node-2")
    instant.host.lead(1, "node-1")
    producer = await Producer(instant, instance=8).start()
    assert [each.instance for each in (await other.hears()).session_changes.opened] == [8], "nothing was said before"
    await producer.leave()


async def test_a_topic_is_created_and_described_through_a_remote_leader(spread: Running) -> None:
    other = OtherNode(spread)
    spread.host.shards[AWAY].leader = "node-2"
    making = spread.admin.CreateTopic(admin_pb2.CreateTopicRequest(name="transfers", queue_count=3), timeout=SECONDS)
    query = await asked(other, "are_made")
    assert query.shard == AWAY
    answers(other, query, False)
    answers(other, await asked(other, "are_made"), True)
    made = (await making).topic
    assert sorted(made.queue_shards) == [1, 2, 3], "none on the first shard, which is on all nodes"

    showing = spread.admin.GetTopic(admin_pb2.GetTopicRequest(name="transfers"), timeout=SECONDS)
    queue = list(made.queue_shards).index(AWAY)
    info = QueueInfo("transfers", queue, made.id, 3, 10, 42, 1, 0, 0, 0, 0, False, False, 0)
    answers(other, await asked(other, "topic_queues"), [info])
    shown = (await showing).topic.queues[queue]
    assert (shown.leader, shown.first_offset, shown.next_offset, shown.in_doubt) == ("node-2", 10, 42, 1)


async def test_an_unanswered_query_fails_and_can_be_retried(spread: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    async def refusal() -> str:
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await spread.admin.ListTransactions(admin_pb2.ListTransactionsRequest(), timeout=SECONDS)
        assert error_info(caught.value).metadata["retryable"] == "true"
        return error_info(caught.value).reason

    assert await refusal() == "NOT_LEADER"
    spread.host.shards[AWAY].leader = "node-2"
    assert await refusal() == "NOT_LEADER", "it is not connected"
    other = OtherNode(spread)
    monkeypatch.setattr(asking, "ANSWER_WAIT_S", 0.05)
    assert await refusal() == "NOT_LEADER"
    monkeypatch.undo()
    waiting = spread.admin.ListTransactions(admin_pb2.ListTransactionsRequest(), timeout=SECONDS)
    await asked(other, "totals")
    late = await asked(other, "totals")
    third = OtherNode(spread, "node-3")
    answers(third, late, [9, 9])
    answers(other, relay_pb2.Query(query=late.query + 1), [9, 9])
    answers(other, late, [3, 2])
    answers(other, await asked(other, "halves"), [])
    listed = await waiting
    assert (listed.in_doubt_total, listed.unanswered_total) == (3, 2)


async def test_a_leader_answers_queries_and_rejects_malformed_ones(spread: Running) -> None:
    other = OtherNode(spread)

    found = await answer(other, 1, "members")
    assert msgspec.json.decode(found.answer, type=Members) == Members(list(NAMES), [], applied=True)
    assert (await answer(other, AWAY, "members")).error == "NOT_LEADER"
    assert (await answer(other, 1, "of_a_later_version")).error == "NOT_LEADER"
    malformed = ((99, "members", ()), (1, "members", (1,)), (1, "knows", 5), (1, "halves", ("NO_SUCH", 0, 0)))
    out_of_range = ((1, "halves", ("ALL", -1, 0)), (1, "decisions", (1, 1 << 32, 0)))
    for shard, question, arguments in (*malformed, *out_of_range):
        assert (await answer(other, shard, question, arguments)).error == "MALFORMED_REQUEST"


async def test_replies_are_limited_in_size(spread: Running) -> None:
    other = OtherNode(spread)
    view, limits = spread.host.shards[1].view, []
    whole = view.range
    view.range = lambda start, end, limit: limits.append(limit) or whole(start, end, limit)
    await spread.host.shards[1].propose(EnsureQueue("transfers", 1, 0, 1, 0, 0))
    await spread.host.shards[1].propose(GROUP)
    assert (await answer(other, 1, "dead_letters", ("bank-b", "transfers", 0, 1_000_000_000))).answer == b"[]"
    assert 0 < max(limits) <= replica_queries.PAGE
    for number in range(10):
        await spread.host.shards[1].propose(replace(GROUP, name=f"group-{number}"))
    spread.host.service_bytes_max = 200
    refused = await answer(other, 1, "group_page", ("",))
    assert (refused.error, "does not fit the send buffer" in refused.detail) == ("NOT_LEADER", True)


async def test_a_removed_node_is_unhealthy_and_serves_no_routes(spread: Running) -> None:
    for shard in spread.host.shards.values():
        shard.voters, shard.leader = NAMES[1:], "node-2"
    assert spread.node._report()[0]
    await spread.messaging.Route(messaging_pb2.RouteRequest(), timeout=SECONDS)
    spread.host.is_removed = True
    is_well, details = spread.node._report()
    assert (is_well, details["state"]) == (False, "removed")
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await spread.messaging.Route(messaging_pb2.RouteRequest(), timeout=SECONDS)
    info = error_info(caught.value)
    assert (info.reason, info.metadata["retryable"]) == ("NOT_LEADER", "true"), "clients ask the next one"


async def test_a_remote_shard_does_not_affect_local_health(spread: Running) -> None:
    spread.host.shards[AWAY].health = "what a copy said that it had once"
    listed = await spread.admin.ListShards(admin_pb2.ListShardsRequest(), timeout=SECONDS)
    assert [copy.status.shard for copy in listed.shards] == [0, 1, 2]
    is_well, details = spread.node._report()
    assert (is_well, details["shards"][AWAY]["health"]) == (True, "no leader")
    spread.host.shards[AWAY].leader = "node-2"
    assert spread.node._report()[0]
    route = await spread.messaging.Route(messaging_pb2.RouteRequest(), timeout=SECONDS)
    assert {each.shard: each.leader for each in route.shards}[AWAY] == "node-2"
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await spread.admin.GetShard(admin_pb2.GetShardRequest(shard=AWAY), timeout=SECONDS)
    assert error_info(caught.value).metadata["leader_address"] == "127.0.0.1:7270"


def test_every_query_and_its_result_are_serializable() -> None:
    """A type that cannot be encoded is found at startup, not on its first query."""
    assert all(remote_shards.QueryCodec(question).function is question for _, question in wiring.QUERIES)


async def test_open_queries_fail_when_the_peer_disconnects(spread: Running) -> None:
    other = OtherNode(spread)
    spread.host.shards[AWAY].leader = "node-2"
    waiting = spread.admin.ListTransactions(admin_pb2.ListTransactionsRequest(), timeout=SECONDS)
    await asked(other, "totals")
    spread.node.events.peer_disconnected("node-2")
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await waiting
    assert error_info(caught.value).reason == "NOT_LEADER"
    await until(lambda: not spread.node.parts.remote_shards._rpc._open, "nothing to be left of it")


async def test_the_largest_half_batches_fit_a_reply(spread: Running) -> None:
    """A 16,384-bit set has more decimal digits than Python converts to an integer."""
    shards = spread.host.shards
    shards[AWAY].voters, shards[AWAY].leader = NAMES, "node-1"
    await spread.create_topic(queue_count=1)
    half = await prepare(spread, *["x"] * RECORDS)
    other = OtherNode(spread)
    told = await answer(other, half.shard, "halves", ("ALL", 0, 0))

    async def listed(shard: int) -> list[HalfInfo]:
        return await transaction_queries.halves_of(spread.node.parts.cluster, shards[shard], Listed.ALL, 0, 0)

    # Pretend that the other node has the same half batch on another shard.
    away = half.shard % AWAY + 1
    shards[away].voters, shards[away].leader = NAMES[1:], "node-2"
    listing = asyncio.ensure_future(listed(away))
    query = await asked(other, "halves")
    other.says(relay_pb2.Relay(query_reply=relay_pb2.QueryReply(query=query.query, answer=told.answer)))
    assert await listing == await listed(half.shard)
    assert [each.in_doubt.bit_count() for each in await listing] == [RECORDS]


async def test_shards_are_queried_concurrently_within_the_per_node_limit(
    spread: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(spread.node.parts.remote_shards._rpc, "_in_flight_max", 2)
    for shard in (1, 2, AWAY):
        spread.host.shards[shard].voters = NAMES[1:]
        spread.host.lead(shard, "node-2")
    other = OtherNode(spread)
    listing = asyncio.ensure_future(
        spread.admin.ListTransactions(admin_pb2.ListTransactionsRequest(in_doubt=True), timeout=SECONDS)
    )

    def heard() -> list[relay_pb2.Query]:
        said = map(relay_pb2.Relay.FromString, other.heard)
        return [each.query for each in said if each.WhichOneof("what") == "query"]

    await until(lambda: len(heard()) > 1)
    assert len(heard()) == 2, "the others wait for their turn"
    answered = 0
    while not listing.done():
        for query in heard()[answered:]:
            answers(other, query, [1, 0] if query.question == "totals" else [])
            answered += 1
        await asyncio.sleep(0)
    assert (await listing).in_doubt_total == 3


async def test_a_queued_query_is_not_sent_to_a_former_leader(spread: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(spread.node.parts.remote_shards._rpc, "_in_flight_max", 1)
    other, cluster = OtherNode(spread), spread.node.parts.cluster
    other.says(leads((AWAY, 7)))
    asking = [asyncio.ensure_future(cluster.query(transaction_queries.totals, cluster.shards[AWAY])) for _ in range(2)]
    query = await asked(other, "totals")
    OtherNode(spread, "node-3").says(leads((AWAY, 8)))
    answers(other, query, (3, 2))
    totals, refused = await asyncio.gather(*asking, return_exceptions=True)
    assert (totals, getattr(refused, "name", "")) == ((3, 2), "NOT_LEADER")
    assert sum(b"totals" in each for each in other.heard) == 1


async def test_a_replica_that_is_catching_up_is_not_queried(spread: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    other, cluster = OtherNode(spread), spread.node.parts.cluster
    spread.host.lead(2, "node-2")
    assert await cluster.query(transaction_queries.totals, cluster.shards[2]) == (0, 0), "it follows"
    monkeypatch.setattr(type(spread.host.shards[2]), "is_following", False)
    asking = asyncio.ensure_future(cluster.query(transaction_queries.totals, cluster.shards[2]))
    answers(other, await asked(other, "totals"), [3, 2])
    assert await asking == (3, 2)


async def test_a_groups_positions_are_asked_of_the_shards_leader(spread: Running) -> None:
    other, cluster = OtherNode(spread), spread.node.parts.cluster
    spread.host.shards[AWAY].leader = "node-2"
    await spread.host.shards[1].propose(EnsureQueue("t", 1, 0, 1, 0, 0))
    queue = lookup.queue(spread.host.shards[1].view, "t", 0)
    found = queue, initial_position("bank-b", queue)
    first = asyncio.ensure_future(anext(replica_queries.positions_of(cluster, cluster.shards[AWAY], "bank-b")))
    answers(other, await asked(other, "group_positions"), ([found], None))
    assert await first == found


async def test_an_unreachable_shard_does_not_hide_groups_of_the_others(spread: Running) -> None:
    other = OtherNode(spread)
    spread.host.shards[1].voters = NAMES[1:]
    spread.host.lead(1, "node-2")
    await spread.host.shards[2].propose(GROUP)
    spread.node.parts.shards.reconcile.wake()
    query = await asked(other, "group_page")
    assert query.shard == 1
    other.says(relay_pb2.Relay(query_reply=relay_pb2.QueryReply(query=query.query, error="NOT_LEADER")))
    await until(lambda: lookup.group(spread.host.shards[0].view, GROUP.name) is not None, "the group to be known")


async def test_a_leaderless_shard_does_not_make_a_topic_in_doubt(spread: Running) -> None:
    other = OtherNode(spread)
    spread.host.shards[AWAY].leader = "node-2"
    making = spread.admin.CreateTopic(admin_pb2.CreateTopicRequest(name="transfers", queue_count=3), timeout=SECONDS)
    answers(other, await asked(other, "are_made"), True)
    await making
    spread.host.shards[AWAY].leader = ""
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await spread.admin.DeleteTopic(admin_pb2.DeleteTopicRequest(name="transfers"), timeout=SECONDS)
    assert error_info(caught.value).reason == "NOT_LEADER"


async def test_no_node_is_removed_during_an_election(spread: Running) -> None:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await spread.admin.RemoveNode(admin_pb2.RemoveNodeRequest(node="node-2"), timeout=SECONDS)
    info = error_info(caught.value)
    assert (info.reason, info.metadata["retryable"]) == ("NOT_LEADER", "true")


async def test_waiting_survives_a_leader_change_or_an_overload() -> None:
    """A definite error would be wrong, because the operation did start."""
    refusals = [Refused(name) for name in (Error.NOT_LEADER, Error.SHARD_STOPPED, Error.OVERLOADED)]

    async def is_so() -> bool:
        if refusals:
            raise refusals.pop()
        return True

    await wait_until(is_so)
    refusals.append(Refused(Error.UNKNOWN_TOPIC))
    with pytest.raises(Refused, match="UNKNOWN_TOPIC"):
        await wait_until(is_so)


async def test_only_shards_with_state_of_a_deleted_group_are_polled_again(spread: Running) -> None:
    spread.host.connected = frozenset(NAMES[1:])
    other = OtherNode(spread)
    for shard in (1, AWAY):
        spread.host.shards[shard].voters = NAMES[1:]
        spread.host.lead(shard, "node-2")
    await spread.host.shards[0].propose(GROUP)
    request = admin_pb2.DeleteGroupRequest(name=GROUP.name)
    deleting = asyncio.ensure_future(spread.admin.DeleteGroup(request, timeout=SECONDS))
    for _ in (1, AWAY):
        answers(other, await asked(other, "group_positions"), ([], None))
    for _ in (1, AWAY):
        query = await asked(other, "has_left")
        answers(other, query, query.shard == AWAY)
    for is_left in (True, False):
        query = await asked(other, "has_left")
        assert query.shard == AWAY
        answers(other, query, is_left)
    await deleting
