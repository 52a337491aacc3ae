"""Fuzz targets for messages from another node's service."""

import asyncio
from contextlib import suppress
from functools import cache
from itertools import count
from random import Random

import msgspec
from structlog.testing import capture_logs

from tallymq.proto import frames_pb2, relay_pb2
from tallymq.proto.broker_logic.model import SessionOptions
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.core.forwarding.codec import signature_of
from tallymq.service.core.forwarding.rpc import Rpc
from tallymq.service.core.messaging import Messaging
from tallymq.service.core.queries import replica_queries
from tallymq.service.core.transactions.checks import Checks
from tallymq.service.core.transactions.producers import OpenCheck, Producers
from tallymq.service.core.transactions.resolution_codec import DECIDED, ResolutionRequest, request_message
from tallymq.service.core.transactions.sessions import Session, Sessions
from tallymq.service.observability.metrics import Metrics
from tallymq.service.peers.link_reports import LinkReports
from tallymq.service.peers.remote_shards import QueryCodec, RemoteShards
from tallymq.service.peers.resolution_rpc import ResolutionRpc
from tallymq.service.server import wiring
from tallymq.service.server.peer_dispatch import dispatch_peer_message
from tallymq.txn.model.commands import (
    Decision,
    EnsureQueue,
    Inquire,
    Prepare,
    PrepareCoordinator,
    PrepareParticipant,
    Question,
    Resolution,
    Resolve,
)
from tallymq.txn.model.types import Batch, Coordinator, Identity, Participant, Put
from tests.fuzz.samples import sample
from tests.support.checks import CHECK
from tests.support.instant_host import InstantHost
from tests.support.view import Shard

NOW_MS = 1_700_000_000_000
PEER, GROUP, TOPIC, INSTANCE = "node-2", "bank", "transfers", 7
HOME, HERE, AWAY = 0, 1, 2
"""This node leads HOME, which has a coordinator, and HERE, which has its participant. The peer leads AWAY."""
COORDINATOR = Coordinator(HOME, INSTANCE, 2, NOW_MS + 60_000)
PARTICIPANT = Participant(HERE, 2, 0)
ASKED = OpenCheck(HERE, 3, 0, INSTANCE, 3, 0b11)
RESOLVE = Resolve((Resolution(PARTICIPANT.index, 0, COORDINATOR, GROUP, "", commit=True),))
INQUIRE = Inquire((Question(PARTICIPANT, COORDINATOR, GROUP, ""),))
QUERIES = [QueryCodec(each) for _, each in wiring.QUERIES]
WIRE_NAMES = {each: name for name, each in wiring.QUERIES}
"""The peer queries, built once because inspecting their argument types took half of the run time."""
DECIDE_BATCHES = signature_of(Messaging.decide_batches)


async def _no_outcomes(_peer: str, **_arguments: object) -> tuple[()]:
    return ()


@cache
def _stored() -> dict[int, Shard]:
    """Return two shards with an in-doubt cross-shard transaction and two ordinary in-doubt messages."""
    shards = {number: Shard(NOW_MS, metadata_shard=number == HOME) for number in (HOME, HERE)}
    for shard in shards.values():
        shard.do(EnsureQueue(TOPIC, 1, 0, 1, 0, 0))
    batches = (Batch(TOPIC, 0, 1, 2, 0, 0, 1),)
    own, part, alone = (Identity(INSTANCE, sequence, NOW_MS + 60_000) for sequence in (2, 1, 3))
    shards[HERE].do(PrepareParticipant(part, GROUP, "", batches, 6_000, COORDINATOR))
    shards[HERE].do(Prepare(alone, GROUP, "", batches, 6_000))
    shards[HOME].do(PrepareCoordinator(own, GROUP, "", batches, 6_000, (PARTICIPANT,)))
    return shards


class _Node:
    """A node's service with a local and a remote session, and one request of each kind in flight."""

    def __init__(self) -> None:
        host = InstantHost("node-1", 3, lambda: NOW_MS)
        host.lead(AWAY, PEER)
        for number, stored in _stored().items():
            host.shards[number].view.fold([Put(key, value) for key, value in stored.view.items()])
            host.shards[number].applied_index = stored.index
        self.sent = host.services_told.setdefault(PEER, [])
        host.shards[AWAY].voters = (PEER,)
        cluster = Cluster(node="node-1", name="tests", host=host, nodes=(), now_ms=host.now_ms, replication_factor=1)
        random, metrics = Random(1), _metrics()
        self.rpc = ResolutionRpc(cluster, random, metrics)
        self.remote_shards = RemoteShards(cluster, (), random)
        self.remote_shards._queries = {WIRE_NAMES[each.function]: each for each in QUERIES}
        self.remote_shards._wire_names = WIRE_NAMES
        self.link_reports = LinkReports(cluster)
        producers = Producers(lambda: 0.0)
        self.checks = Checks(
            cluster,
            Sessions(),
            producers,
            metrics,
            random,
            grace_ms=0,
            budget=64,
        )
        self.forwarded = Rpc(lambda _peer, _message: True)
        self.forwarded._ids = count(9)
        self.forwarded.connected(PEER)
        self.forwarded.register("decide_batches", DECIDE_BATCHES, _no_outcomes)
        self._away = host.shards[AWAY]
        self.checks.sessions.add(Session(SessionOptions(GROUP, 0), "", "node-1", 64))

    async def begin(self) -> None:
        """Start every kind of request that the peer could respond to."""
        self.checks.forwarder.peer_connected(PEER)
        opened = relay_pb2.Opened(session=5, producer_group=GROUP, instance=INSTANCE, checks_max=64)
        self.receive(relay_pb2.Relay(session_changes=relay_pb2.SessionChanges(opened=[opened])).SerializeToString())
        party = self.checks.producers.next_ready((GROUP, ""))
        assert party is not None
        assert party.ask(ASKED, CHECK)
        self._requests = set(map(asyncio.create_task, (self.rpc.run(AWAY, RESOLVE), self._ask(), self._forward())))
        await asyncio.sleep(0)

    async def _ask(self) -> None:
        """Send a peer query. An invalid answer raises Refused, as a missing one does."""
        with suppress(Refused):
            await self.remote_shards.ask(replica_queries.members, self._away, ())

    async def _forward(self) -> None:
        with suppress(Refused):
            await self.forwarded.call(PEER, "decide_batches", DECIDE_BATCHES)

    def receive(self, message: bytes) -> None:
        """Handle a message from the peer."""
        receivers = self.checks.forwarder, self.rpc, self.remote_shards, self.link_reports, self.forwarded
        dispatch_peer_message(*receivers, PEER, message)

    async def end(self) -> None:
        """Wait for all work that the message triggered, then close the service."""
        waiting = {*self._requests, asyncio.current_task()}
        while left := asyncio.all_tasks() - waiting:
            await asyncio.wait(left)
        await asyncio.sleep(0)
        for asked in self._requests:
            if asked.done():
                asked.result()
        self.checks.stop()
        self.checks.shards.stop()
        self.rpc.close()
        self.forwarded.close()
        self.remote_shards.close()


@cache
def _metrics() -> Metrics:
    """Cache the metrics, which take longer to create than all the rest."""
    return Metrics()


def read_service(data: bytes) -> None:
    """Handle a peer's message. It may be processed, ignored or rejected, but must raise no unhandled error."""
    failed: list[object] = []
    with capture_logs() as logged:
        asyncio.run(_delivered(data, failed))
    failed += [event["exc_info"] for event in logged if "exc_info" in event]
    assert not failed, f"something failed that nobody waits for: {failed!r}, {logged!r}"


async def _delivered(data: bytes, failed: list[object]) -> _Node:
    """Deliver a message to a new node and return the node. Exceptions reported by the loop go to `failed`."""
    asyncio.get_running_loop().set_exception_handler(lambda _, context: failed.append(context.get("exception")))
    node = _Node()
    await node.begin()
    node.receive(data)
    await node.end()
    return node


def service_seeds() -> list[bytes]:
    """Return one message of each kind, with responses that match this node's requests."""
    sent = [relay_pb2.Relay.FromString(each) for each in asyncio.run(_delivered(b"", [])).sent]
    question = next(each.question for each in sent if each.HasField("question"))
    resolution_request = next(each.resolution_request for each in sent if each.HasField("resolution_request"))
    query = next(each.query for each in sent if each.HasField("query"))
    opened = relay_pb2.Opened(session=6, producer_group=GROUP, instance=8, client="teller", checks_max=2)
    check = frames_pb2.Check(instance=INSTANCE, sequence=1, in_doubt_bits=b"\x03", topic=TOPIC)
    messages = [
        relay_pb2.Relay(session_changes=relay_pb2.SessionChanges(opened=[opened], closed=[5])),
        relay_pb2.Relay(question=relay_pb2.Question(question=9, session=1, check=check.SerializeToString())),
        relay_pb2.Relay(
            reply=relay_pb2.Reply(
                question=question.question,
                outcome=relay_pb2.OUTCOME_ANSWERED,
                commit_bits=b"\x01",
                roll_back_bits=b"\x02",
            )
        ),
        relay_pb2.Relay(
            resolution_reply=relay_pb2.ResolutionReply(
                request_id=resolution_request.request_id, shard=AWAY, outcomes=[DECIDED]
            )
        ),
        relay_pb2.Relay(leads=relay_pb2.Leads(led=[relay_pb2.Led(shard=AWAY, term=3)])),
        relay_pb2.Relay(link_report=relay_pb2.LinkReport(connected_nodes=["node-1"])),
        relay_pb2.Relay(query_reply=relay_pb2.QueryReply(query=query.query, answer=b'[["node-2"],[],true]')),
    ]
    rpc: list[tuple[int, ResolutionRequest]] = [(HERE, RESOLVE), (HOME, INQUIRE)]
    messages += [relay_pb2.Relay(resolution_request=request_message(9, shard, each)) for shard, each in rpc]
    asked = [(WIRE_NAMES[each.function], _sample_of(each.arguments)) for each in QUERIES] + [("halves", b'["ALL",0,0]')]
    messages += [
        relay_pb2.Relay(query=relay_pb2.Query(query=9, shard=HERE, question=name, arguments=arguments))
        for name, arguments in asked
    ]
    decision = Decision(3, 0, INSTANCE, 3, 1 << 100, 0)
    call = [1, 9, "decide_batches", msgspec.Raw(DECIDE_BATCHES.encode_arguments([[""], GROUP, [(HERE, decision)]], {}))]
    messages.append(relay_pb2.Relay(forwarded=msgspec.msgpack.encode([call, [2, 9, []], [3, 9, "NOT_LEADER"], [4, 8]])))
    once = [each.SerializeToString() for each in messages]
    # Merging a message with itself duplicates its list items, which mutation rarely achieves.
    twice = [relay_pb2.Relay.FromString(each + each).SerializeToString() for each in once]
    return list(dict.fromkeys(once + twice))


def read_question(data: bytes) -> None:
    """Decode the input as the answer and arguments of the query that the first byte selects, and run it if valid."""
    question = QUERIES[data[0] % len(QUERIES) if data else 0]
    with suppress(Refused):
        question.decode_answer(PEER, data[1:])
    try:
        question.decode_arguments(data[1:])
    except Refused:
        return
    query = relay_pb2.Query(query=9, shard=HERE, question=WIRE_NAMES[question.function], arguments=data[1:])
    read_service(relay_pb2.Relay(query=query).SerializeToString())


def question_seeds() -> list[bytes]:
    """Return valid arguments and a valid answer for each query."""
    return [
        bytes([number]) + _sample_of(decoder)
        for number, question in enumerate(QUERIES)
        for decoder in (question.arguments, question.answer)
    ]


def _sample_of(decoder: msgspec.json.Decoder[object]) -> bytes:
    return msgspec.json.encode(sample(decoder.type))
