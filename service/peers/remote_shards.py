"""Tracks the leaders of shards without a local replica, and runs queries on them.

A node without a replica gets no heartbeats, so each node announces the shards that it leads when a peer connects and
whenever its leadership changes. A query is a function of a shard and some arguments. The leader runs it after a
ReadIndex barrier, so the result includes every acknowledged write. The caller retries a lost query.
"""

import asyncio
import inspect
import struct
from collections.abc import Awaitable, Callable, Sequence
from functools import cache
from random import Random
from typing import Any, cast, get_type_hints

import msgspec
import structlog

from tallymq.proto import relay_pb2
from tallymq.raftlog.settings import SHARDS_MAX
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused, from_exception
from tallymq.service.core.host import Shard
from tallymq.service.core.shares.time_slices import answer_of
from tallymq.service.peers.rpc import PeerRpc

RETRY_S = 0.1
"""Delay before resending announcements to a peer whose connection was congested."""
IN_FLIGHT_MAX = 16
"""Queries in flight to one node. Kept small, because one heartbeat round releases all of them at once."""


log = structlog.get_logger("tallymq.service.peers.remote_shards")


class QueryCodec:
    """A query function with the JSON decoders of its arguments and its result."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self.function = function
        hints = get_type_hints(function)
        kinds = [hints[name] for name in inspect.signature(function).parameters][1:]
        self.arguments = msgspec.json.Decoder(tuple.__class_getitem__(tuple(kinds)))
        self.answer = msgspec.json.Decoder(hints["return"])

    def decode_arguments(self, encoded: bytes) -> tuple[object, ...]:
        """Decode the arguments of an incoming query. Raises Refused MALFORMED_REQUEST."""
        try:
            return cast("tuple[object, ...]", self.arguments.decode(encoded))
        except msgspec.MsgspecError as error:
            raise Refused(Error.MALFORMED_REQUEST, str(error)) from None

    def decode_answer(self, node: str, encoded: bytes) -> object:
        """Decode the result that `node` sent. Raises Refused INTERNAL_ERROR."""
        try:
            return self.answer.decode(encoded)
        except msgspec.MsgspecError as error:
            raise Refused(Error.INTERNAL_ERROR, f"{node} sent a malformed query result: {error}") from None


# Building the decoders is a quarter of a node's start, and the nodes of one process can share them.
_codec_of = cache(QueryCodec)


class RemoteShards:
    """Sends and receives the leader announcements and the queries of one node."""

    def __init__(self, cluster: Cluster, queries: Sequence[tuple[str, Callable[..., Any]]], random: Random) -> None:
        self._cluster = cluster
        self._queries = {name: _codec_of(function) for name, function in queries}
        self._wire_names = {function: name for name, function in queries}
        assert len(self._queries) == len(queries), "duplicate wire name"
        self._unannounced: dict[str, set[int]] = {}
        self._retries: dict[str, asyncio.TimerHandle] = {}
        # By peer and shard: announced terms of added shards that this node has not opened yet.
        self._early: dict[str, dict[int, int]] = {}
        self._is_announcing = False
        self._rpc = PeerRpc[relay_pb2.QueryReply](
            random, lambda error: log.error("peer query failed", exc_info=error), IN_FLIGHT_MAX
        )

    def start(self) -> None:
        """Announce this node's shards to all connected peers."""
        for node in self._cluster.host.connected_peers():
            self.peer_connected(node)

    def close(self) -> None:
        """Stop announcing and answering."""
        self._rpc.close()
        self._unannounced.clear()
        for retry in self._retries.values():
            retry.cancel()

    # Leader announcements

    def peer_connected(self, node: str) -> None:
        """Announce all led shards to a peer, unless every node has every shard and learns the leaders from Raft."""
        if not self._cluster.is_fully_replicated:
            self._unannounced[node] = {shard.number for shard in self._cluster.led()}
            self._announce(node)

    def peer_disconnected(self, node: str) -> None:
        """Forget what a peer leads and fail the open queries to it."""
        self._unannounced.pop(node, None)
        self._early.pop(node, None)
        for shard in self._cluster.shards.values():
            shard.leader_hint.gone(node)
        self._rpc.gone(node)

    def add_shard(self, shard: Shard) -> None:
        """Apply the announcements that arrived before this node knew of a new shard."""
        for node, terms in self._early.items():
            if term := terms.pop(shard.number, 0):
                shard.leader_hint.leads(node, term)

    def leadership_changed(self, shard: int) -> None:
        """Announce to all peers that this node gained or lost the leadership of a shard."""
        if not self._is_announcing and self._unannounced:
            # Batch them: after a start or a failover, hundreds change in one event-loop iteration.
            self._is_announcing = True
            asyncio.get_running_loop().call_soon(self._announce_all)
        for unannounced in self._unannounced.values():
            unannounced.add(shard)

    def _announce_all(self) -> None:
        self._is_announcing = False
        for node in self._unannounced:
            self._announce(node)

    def _announce(self, node: str) -> None:
        unannounced = self._unannounced.get(node)
        if not unannounced or node in self._retries:
            return
        shards = [self._cluster.shards[number] for number in unannounced]
        led = [relay_pb2.Led(shard=shard.number, term=shard.term if shard.is_leader else 0) for shard in shards]
        announcement = relay_pb2.Leads(led=led)
        if self._cluster.host.send_to_service(node, relay_pb2.Relay(leads=announcement).SerializeToString()):
            unannounced.clear()
        else:
            self._retries[node] = asyncio.get_running_loop().call_later(RETRY_S, self._retry_announcing, node)

    def _retry_announcing(self, node: str) -> None:
        del self._retries[node]
        self._announce(node)

    # Outgoing queries

    async def ask[Answer](
        self, function: Callable[..., Answer | Awaitable[Answer]], shard: Shard, arguments: tuple[object, ...]
    ) -> Answer:
        """Run a query on a shard's leader. Raises Refused; NOT_LEADER if no leader can be reached."""
        # An unhealthy local replica does not know its leader, but the leader's announcement still names it.
        leader = shard.leader or shard.leader_hint.leader
        if not leader or leader == self._cluster.node:
            raise Refused(Error.NOT_LEADER, f"shard {shard.number} has no known leader")
        name = self._wire_names[function]

        def send(number: int) -> bool:
            if (shard.leader or shard.leader_hint.leader) != leader:
                # The leader changed while this query was queued. The caller's retry goes to the new one.
                return False
            encoded = msgspec.json.encode(arguments)
            query = relay_pb2.Query(query=number, shard=shard.number, question=name, arguments=encoded)
            return self._cluster.host.send_to_service(leader, relay_pb2.Relay(query=query).SerializeToString())

        reply = await self._rpc.ask(leader, send)
        if reply is None:
            raise Refused(Error.NOT_LEADER, f"no answer about shard {shard.number} from {leader}")
        if reply.error:
            raise Refused(Error.__members__.get(reply.error, Error.INTERNAL_ERROR), reply.detail)
        return cast("Answer", self._queries[name].decode_answer(leader, reply.answer))

    # Incoming messages

    def on_leads(self, node: str, leads: relay_pb2.Leads) -> None:
        """Record which shards a peer leads or no longer leads."""
        for led in leads.led:
            if (shard := self._cluster.shards.get(led.shard)) is None:
                if led.shard < SHARDS_MAX:
                    self._early.setdefault(node, {})[led.shard] = led.term
            elif led.term:
                shard.leader_hint.leads(node, led.term)
                self._cluster.leader_changed(led.shard)
            else:
                shard.leader_hint.gone(node)

    def on_request(self, node: str, query: relay_pb2.Query) -> None:
        """Answer a peer's query, unless too many are in progress."""
        self._rpc.handle_request(lambda: self._reply(node, query))

    def on_reply(self, node: str, reply: relay_pb2.QueryReply) -> None:
        """Deliver a peer's reply to the query that waits for it."""
        self._rpc.answered(node, reply.query, reply)

    async def _reply(self, node: str, query: relay_pb2.Query) -> None:
        reply = relay_pb2.QueryReply(query=query.query)
        try:
            reply.answer = await self._answer(query)
        except Refused as refused:
            reply.error, reply.detail = refused.name, refused.detail
        if not self._cluster.host.send_to_service(node, relay_pb2.Relay(query_reply=reply).SerializeToString()):
            # The peer is waiting, and a short error may still fit into the send buffer.
            reply.error, reply.detail = (
                Error.NOT_LEADER,
                f"a reply of {reply.ByteSize()} bytes does not fit the send buffer",
            )
            self._cluster.host.send_to_service(node, relay_pb2.Relay(query_reply=reply).SerializeToString())

    async def _answer(self, query: relay_pb2.Query) -> bytes:
        shard, codec = self._cluster.shards.get(query.shard), self._queries.get(query.question)
        if shard is None:
            raise Refused(Error.MALFORMED_REQUEST, f"there is no shard {query.shard}")
        if codec is None:
            # A newer node sent it during a rolling upgrade. It can retry once this node is upgraded.
            raise Refused(Error.NOT_LEADER, f"{self._cluster.node} does not support the query {query.question}")
        arguments = codec.decode_arguments(query.arguments)
        await self._cluster.catch_up(shard)
        # One heartbeat round releases many waiting queries, and some take milliseconds, so yield between them.
        await self._cluster.query_slice.pause()
        self._cluster.require_leader(shard)
        try:
            return msgspec.json.encode(await answer_of(codec.function(shard, *arguments)))
        except Refused:
            raise
        except (OverflowError, struct.error) as error:
            # JSON numbers can have any size and sign, but numbers in storage keys cannot.
            log.warning("a number is out of range", question=query.question, shard=shard.number, error=str(error))
            raise Refused(Error.MALFORMED_REQUEST, f"a number is out of range: {error}") from None
        except Exception as error:
            log.exception("peer query failed", question=query.question, shard=shard.number)
            raise from_exception(error) from error
