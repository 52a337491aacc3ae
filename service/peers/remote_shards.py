"""Shards that have no copy on this node: who leads them, and questions about their state, which their leaders answer.

Leaders tell the other nodes that they lead, at connection and whenever one begins to or ends: whoever has no copy hears
no heartbeats. A question is a function of a shard and some values; the leader answers it once a majority has confirmed
that it leads, so the answer lacks nothing that was acknowledged before. What gets lost is asked again by whoever needs
it.
"""

from __future__ import annotations

import asyncio
import inspect
import struct
from collections.abc import Awaitable, Callable, Sequence
from random import Random
from typing import Any, TypeVar, cast, get_type_hints

import msgspec
import structlog

from tallymq.proto import relay_pb2
from tallymq.proto.refusals import BY_NAME
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused, from_exception
from tallymq.service.core.host import Shard
from tallymq.service.core.time_slices import answer_of
from tallymq.service.peers.rpc import Asking

RETRY_S = 0.1
"""Pause before a connection that was too slow is told the rest."""
ASKED_MAX = 16
"""Questions under way to one node. Few, for one round of heartbeats lets all be answered in one go."""

Answer = TypeVar("Answer")

log = structlog.get_logger("tallymq.service.peers.remote_shards")


class Askable:
    """A function of a shard and some values, as nodes tell it each other."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self.function = function
        hints = get_type_hints(function)
        kinds = [hints[name] for name in inspect.signature(function).parameters][1:]
        self.arguments = msgspec.json.Decoder(tuple.__class_getitem__(tuple(kinds)))
        self.answer = msgspec.json.Decoder(hints["return"])

    def decode_arguments(self, told: bytes) -> tuple[object, ...]:
        """Return what another node asks with; raises Refused."""
        try:
            return cast("tuple[object, ...]", self.arguments.decode(told))
        except msgspec.MsgspecError as error:
            raise Refused("MALFORMED_REQUEST", str(error)) from None

    def decode_answer(self, node: str, told: bytes) -> object:
        """Return what that node answered; raises Refused."""
        try:
            return self.answer.decode(told)
        except msgspec.MsgspecError as error:
            raise Refused("INTERNAL_ERROR", f"{node} answered what makes no sense: {error}") from None


class Elsewhere:
    """Of one node."""

    def __init__(self, cluster: Cluster, questions: Sequence[tuple[str, Callable[..., Any]]], random: Random) -> None:
        self._cluster = cluster
        self._questions = {name: Askable(function) for name, function in questions}
        self._wire_names = {function: name for name, function in questions}
        assert len(self._questions) == len(questions), "two questions of one name"
        self._untold: dict[str, set[int]] = {}
        self._retries: dict[str, asyncio.TimerHandle] = {}
        self._is_telling = False
        self._asking = Asking[relay_pb2.QueryReply](
            random, lambda error: log.error("question failed", exc_info=error), ASKED_MAX
        )

    def start(self) -> None:
        """Tell all nodes what this one leads."""
        for node in self._cluster.host.services():
            self.peer_connected(node)

    def close(self) -> None:
        """Say nothing more."""
        self._asking.close()
        self._untold.clear()
        for retry in self._retries.values():
            retry.cancel()

    # Who leads

    def peer_connected(self, node: str) -> None:
        """Tell it everything; nothing where all nodes have copies of all shards, and know by themselves."""
        if not self._cluster.is_everywhere:
            self._untold[node] = {shard.number for shard in self._cluster.led()}
            self._tell(node)

    def peer_disconnected(self, node: str) -> None:
        """It leads nothing as far as this node can tell, and answers nothing."""
        self._untold.pop(node, None)
        for shard in self._cluster.shards.values():
            shard.told.gone(node)
        self._asking.gone(node)

    def leadership_changed(self, shard: int) -> None:
        """Tell all nodes that this one leads a shard from now on, or no more."""
        if not self._is_telling and self._untold:
            # After a start or a failover hundreds change in one turn of the loop.
            self._is_telling = True
            asyncio.get_running_loop().call_soon(self._tell_all)
        for untold in self._untold.values():
            untold.add(shard)

    def _tell_all(self) -> None:
        self._is_telling = False
        for node in self._untold:
            self._tell(node)

    def _tell(self, node: str) -> None:
        untold = self._untold.get(node)
        if not untold or node in self._retries:
            return
        shards = [self._cluster.shards[number] for number in untold]
        led = [relay_pb2.Led(shard=shard.number, term=shard.term if shard.is_leader else 0) for shard in shards]
        said = relay_pb2.Leads(led=led)
        if self._cluster.host.tell(node, relay_pb2.Relay(leads=said).SerializeToString()):
            untold.clear()
        else:
            self._retries[node] = asyncio.get_running_loop().call_later(RETRY_S, self._tell_again, node)

    def _tell_again(self, node: str) -> None:
        del self._retries[node]
        self._tell(node)

    # Questions of this node

    async def ask(
        self, question: Callable[..., Answer | Awaitable[Answer]], shard: Shard, arguments: tuple[object, ...]
    ) -> Answer:
        """Return what the leader of a shard answers; raises Refused, NOT_LEADER where none can be asked."""
        # A copy here that does not serve hears no leader; what the leader told all nodes is known all the same.
        leader = shard.leader or shard.told.leader
        if not leader or leader == self._cluster.node:
            raise Refused("NOT_LEADER", f"nobody is known to lead shard {shard.number}")
        name = self._wire_names[question]

        def say(number: int) -> bool:
            if (shard.leader or shard.told.leader) != leader:
                # So it was when this began to wait for its turn: whoever leads now is asked by the next try.
                return False
            told = msgspec.json.encode(arguments)
            query = relay_pb2.Query(query=number, shard=shard.number, question=name, arguments=told)
            return self._cluster.host.tell(leader, relay_pb2.Relay(query=query).SerializeToString())

        answered = await self._asking.ask(leader, say)
        if answered is None:
            raise Refused("NOT_LEADER", f"no answer about shard {shard.number} from {leader}")
        if answered.refusal:
            raise Refused(answered.refusal if answered.refusal in BY_NAME else "INTERNAL_ERROR", answered.detail)
        return cast("Answer", self._questions[name].decode_answer(leader, answered.answer))

    # What other nodes say

    def heard(self, node: str, leads: relay_pb2.Leads) -> None:
        """Take note of what another node leads, or leads no more."""
        for led in leads.led:
            if (shard := self._cluster.shards.get(led.shard)) is None:
                continue
            if led.term:
                shard.told.leads(node, led.term)
            else:
                shard.told.gone(node)

    def was_asked(self, node: str, query: relay_pb2.Query) -> None:
        """Answer another node's question, unless too many are under way."""
        self._asking.hear(lambda: self._reply(node, query))

    def was_answered(self, node: str, reply: relay_pb2.QueryReply) -> None:
        """Take the answer to an open question, from the node that was asked; of anything else nothing is made."""
        self._asking.answered(node, reply.query, reply)

    async def _reply(self, node: str, query: relay_pb2.Query) -> None:
        reply = relay_pb2.QueryReply(query=query.query)
        try:
            reply.answer = await self._answer(query)
        except Refused as refused:
            reply.refusal, reply.detail = refused.name, refused.detail
        if not self._cluster.host.tell(node, relay_pb2.Relay(query_reply=reply).SerializeToString()):
            # It waits for a word: perhaps there is room for a short one.
            reply.refusal, reply.detail = "NOT_LEADER", f"there is no room for an answer of {reply.ByteSize()} bytes"
            self._cluster.host.tell(node, relay_pb2.Relay(query_reply=reply).SerializeToString())

    async def _answer(self, query: relay_pb2.Query) -> bytes:
        shard, question = self._cluster.shards.get(query.shard), self._questions.get(query.question)
        if shard is None:
            raise Refused("MALFORMED_REQUEST", f"there is no shard {query.shard}")
        if question is None:
            # A later version asks, in the midst of an upgrade: it can ask again once this node has that version, too.
            raise Refused("NOT_LEADER", f"{self._cluster.node} does not know the question {query.question}")
        arguments = question.decode_arguments(query.arguments)
        await self._cluster.catch_up(shard)
        # One round of heartbeats is the word for many that wait here, and some take milliseconds.
        await self._cluster.looks.pause()
        if not shard.is_leader:
            raise self._cluster.not_leader(shard)
        try:
            return msgspec.json.encode(await answer_of(question.function(shard, *arguments)))
        except Refused:
            raise
        except (OverflowError, struct.error) as error:
            # Numbers of JSON have any size and sign; those of keys do not.
            log.warning("a number is out of range", question=query.question, shard=shard.number, error=str(error))
            raise Refused("MALFORMED_REQUEST", f"a number is out of range: {error}") from None
        except Exception as error:
            log.exception("question failed", question=query.question, shard=shard.number)
            raise from_exception(error) from error
