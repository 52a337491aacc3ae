"""Queries to single nodes, and the survey, which asks all of them at once.

A node is authoritative only about itself, so all are asked: the client's servers, and the nodes that the answers name.
A node that cannot be reached at its address is asked through the server that named it. A node that does not answer is
reported as such.
"""

import asyncio
import logging
import time
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace

from google.protobuf.message import Message as Protobuf

from tallymq._base.settings import Forwarding
from tallymq._shared.cluster.survey import Answer, Survey
from tallymq._transport.channel import ADMIN, FORWARDING, MESSAGING, Channels
from tallymq._transport.dial import ADVERTISE_HINT, FORWARD_AFTER_S, Resolver, split_address, without_wildcard
from tallymq._transport.errors import DENIED, status_of
from tallymq._transport.identity import is_same_process
from tallymq._transport.servers import Servers
from tallymq.exceptions import TallyError, Unavailable
from tallymq.proto import admin_pb2 as pb
from tallymq.proto.messaging_pb2 import RouteReply, RouteRequest

log = logging.getLogger("tallymq")

ASK_S_MAX = 5.0
"""The timeout of each query in a survey, unless the caller's is shorter."""
RESOLVE_S = 2.0
"""How long to wait for a name that is resolved only to compare two addresses."""
PAGE = 1_000


def path_of(request: Protobuf) -> str:
    """Return the path of the call that a request is named after."""
    service = ADMIN if request.DESCRIPTOR.file is pb.DESCRIPTOR else MESSAGING
    return service + request.DESCRIPTOR.name.removesuffix("Request")


@dataclass(frozen=True)
class Nodes:
    """Asks nodes, with `timeout_s` for each query. Every method raises TallyError."""

    channels: Channels
    forwarding: Forwarding
    timeout_s: float

    async def ask[Reply: Protobuf](
        self, at: Answer, request: Protobuf, reply_type: type[Reply], timeout_s: float = 0
    ) -> Reply:
        """Ask one node at the address where it has answered, by default with the timeout of a survey."""
        servers = Servers(self.channels, (at.address,), node=at.node)
        return await servers.call(path_of(request), request, reply_type, timeout_s or min(self.timeout_s, ASK_S_MAX))

    async def ask_all[Reply: Protobuf](
        self, cluster: Survey, request: Protobuf, reply_type: type[Reply]
    ) -> dict[str, Reply]:
        """Ask the responding nodes at once. Return the replies by node, without those that failed."""

        async def ask(at: Answer) -> Reply | None:
            try:
                return await self.ask(at, request, reply_type)
            except TallyError:
                return None

        replies = zip(cluster.responding, await asyncio.gather(*map(ask, cluster.responding)), strict=True)
        return {answer.node: reply for answer, reply in replies if reply is not None}

    async def survey(self, servers: Sequence[str], others: Sequence[str] = ()) -> Survey:
        """Ask all nodes, beginning with `servers` or, if none of those answers, with `others`."""
        by_address = await self._ask_servers(servers)
        if all(answer.silent for answer in by_address.values()):
            by_address |= await self._ask_servers(
                [each for each in others if each not in servers and not each.endswith(FORWARDING)]
            )
        if all(answer.silent for answer in by_address.values()):
            raise _no_answer(by_address.values())
        asked: set[str] = set()
        while unasked := _unasked(by_address.values(), asked):
            asked |= unasked.keys()
            asking = [self._ask_node(dict(by_address), node, *named) for node, named in unasked.items()]
            for answer in await asyncio.gather(*asking):
                # Several nodes may answer at one address: that of a load balancer, or of the server that forwards.
                if by_address.setdefault(answer.address, answer) is not answer and not answer.silent:
                    by_address[answer.node] = answer
        hidden = next((answer for answer in by_address.values() if answer.forwarded_because), None)
        if hidden and self.forwarding == "auto":
            log.warning("Forwarding through %s, because %s.", hidden.address, hidden.forwarded_because)
        return await _merge_answers(by_address)

    async def _ask_servers(self, servers: Sequence[str]) -> dict[str, Answer]:
        asking = [self._answer_at(address, is_server=self.forwarding != "never") for address in servers]
        return dict(zip(servers, await asyncio.gather(*asking), strict=True))

    async def _ask_node(self, earlier: dict[str, Answer], node: str, address: str, server: Answer) -> Answer:
        """Ask a node at its address or, if it is not there, through the server that named it."""
        if not server.forwards:
            return earlier.get(address) or await self._answer_at(address)
        if self.forwarding == "always":
            direct = Answer("", address, silent="only forwarding is allowed")
        elif address in earlier:
            direct = earlier[address]
        elif reason := await self.channels.of(address).why_unreachable(min(FORWARD_AFTER_S, self.timeout_s / 4)):
            direct = Answer("", address, silent=f"{address} cannot be reached ({reason})")
        else:
            direct = await self._answer_at(address)
        if (direct.node, direct.cluster) == (node, server.cluster):
            if not await self._is_namesake(direct, server):
                return direct
            direct = Answer("", address, silent=f"a node of another cluster with the same names answers at {address}")
        hurried = replace(self, timeout_s=min(self.timeout_s, ASK_S_MAX) / 2)
        forwarded = await hurried._answer_at(server.address, node)
        if forwarded.node == node:
            reason = direct.silent or f"{direct.node} of cluster {direct.cluster} answers at {address}"
            return replace(forwarded, forwarded_because=reason)
        if not direct.silent:
            return direct
        silent = f"{direct.silent}, and it does not answer through {server.address}"
        return replace(direct, silent=silent, forwards=True)

    async def _is_namesake(self, found: Answer, server: Answer) -> bool:
        """Return whether the node of this name in the server's cluster is another process than the one found."""
        try:
            at = Answer(found.node, server.address)
            expected = await self.ask(at, pb.GetNodeRequest(), pb.GetNodeReply, FORWARD_AFTER_S)
        except TallyError:
            return False
        return not is_same_process(found.report, expected.report)

    async def _answer_at(self, address: str, node: str = "", *, is_server: bool = False) -> Answer:
        try:
            before_s = time.time()
            own = await self.ask(Answer(node, address), pb.GetNodeRequest(), pb.GetNodeReply)
            after_s = time.time()
            # The next queries name the node, because a gateway or a load balancer might pass them to another one.
            answer = Answer(own.node.node, address, cluster=own.cluster, report=own.report)
            answer.nodes = (await self.ask(answer, pb.ListNodesRequest(), pb.ListNodesReply)).nodes
            answer.shards = await self._shards(answer)
        except TallyError as error:
            return Answer("", address, silent=error.message.rstrip("."), failure=error)
        for status in answer.nodes:
            if (usable := without_wildcard(status.client_address, address)) != status.client_address:
                status.client_address = address if status.node == answer.node else usable
        answer.clock_ahead_ms = own.report.time_ms - (before_s + after_s) * 500
        answer.clock_error_ms = (after_s - before_s) * 500
        answer.forwards = is_server and len(answer.nodes) > 1 and await self._forwards(address)
        return answer

    async def _forwards(self, address: str) -> bool:
        try:
            return (await self.ask(Answer("", address), RouteRequest(), RouteReply)).forwards
        except TallyError:
            return False

    async def _shards(self, at: Answer) -> list[pb.ShardReport]:
        found: list[pb.ShardReport] = []
        while True:
            request = pb.ListShardsRequest(first_shard=found[-1].status.shard + 1 if found else 0, limit=PAGE)
            found += (page := (await self.ask(at, request, pb.ListShardsReply)).shards)
            if len(page) < PAGE:
                return found


def _unasked(answers: Collection[Answer], asked: set[str]) -> dict[str, tuple[str, Answer]]:
    """Return the nodes that are yet to be asked, each with its address and the first answer that names it."""
    known = asked | {answer.node for answer in answers}
    found: dict[str, tuple[str, Answer]] = {}
    for answer in answers:
        for status in answer.nodes:
            if status.client_address and status.node not in known:
                found.setdefault(status.node, (status.client_address, answer))
    return found


async def _merge_answers(by_address: dict[str, Answer]) -> Survey:
    """Put the answers, in the order in which they were asked for, under the names of the nodes."""
    received = [answer for answer in by_address.values() if not answer.silent]
    # A removed node's view of the cluster is stale, but it is all there is if no other node answers.
    responding = [answer for answer in received if not answer.report.removed] or received
    cluster = responding[0].cluster
    named: dict[str, Answer] = {}
    foreign: list[Answer] = []
    for answer in responding:
        if answer.cluster != cluster:
            foreign.append(answer)
        else:
            named.setdefault(answer.node, answer)
    addresses = {status.node: status for answer in named.values() for status in answer.nodes}
    # A node that answers at another address than it advertises suggests a port mapping, which may hide the others.
    is_mapped = any(name in addresses and addresses[name].client_address != named[name].address for name in named)
    for name, status in addresses.items():
        if name not in named:
            named[name] = _missing(name, status.client_address, by_address.get(status.client_address), is_mapped)
    known = {answer.address for answer in named.values()}
    unclear = [answer for answer in by_address.values() if answer.silent and answer.address not in known]
    # Only for those: where names cannot be resolved each of them takes many seconds.
    found = set[str]().union(*await asyncio.gather(*map(_spellings, known if unclear else ())))
    unknown = [answer for answer in unclear if not found & await _spellings(answer.address)]
    former = {address for answer in named.values() for address in answer.report.setup.former_addresses}
    departed = [answer.address for answer in unknown if await _is_among(answer.address, former)]
    remaining = [answer for answer in unknown if answer.address not in departed]
    foreign += [replace(answer, node=await _member_at(answer.address, addresses.values())) for answer in remaining]
    removed = [answer for answer in received if answer.report.removed]
    return Survey(cluster, [named[name] for name in sorted(named)], foreign, addresses, removed, departed)


async def _member_at(address: str, members: Collection[pb.NodeStatus]) -> str:
    """Return the node that advertises this address for clients, in any spelling, or ""."""
    matches = await asyncio.gather(*(_is_among(address, {each.client_address}) for each in members))
    return next((each.node for each, is_match in zip(members, matches, strict=True) if is_match), "")


async def _is_among(address: str, others: set[str]) -> bool:
    """Return whether an address is one of `others`, in any spelling."""
    if address in others or not others:
        return address in others
    own, *rest = await asyncio.gather(*map(_spellings, (address, *others)))
    return any(own & each for each in rest)


async def _spellings(address: str) -> set[str]:
    """Return an address in every spelling: as it is, and as host names of it resolve (localhost is 127.0.0.1)."""
    try:
        host, port = split_address(address)
        async with asyncio.timeout(RESOLVE_S):
            return {address, *(f"{ip}:{port}" for ip in await Resolver(host, port).resolve())}
    except OSError, ValueError:
        return {address}


def _missing(name: str, address: str, at_address: Answer | None, is_mapped: bool) -> Answer:
    if not address:
        return Answer(name, "", silent="its client address is unknown")
    if at_address is not None and at_address.silent and is_mapped and not at_address.forwards:
        return Answer(name, address, silent=f"{at_address.silent}. {ADVERTISE_HINT.rstrip('.')}")
    if at_address is None or at_address.silent:
        return Answer(name, address, silent=at_address.silent if at_address else "it was not asked")
    return Answer(name, address, silent=f"{at_address.node} of cluster {at_address.cluster} answers there")


def _no_answer(answers: Collection[Answer]) -> TallyError:
    for answer in answers:
        if isinstance(error := answer.failure, TallyError):
            status = status_of(error)
            if (error.name if status is None or status.is_refusal else status.name) in DENIED:
                return error
    return Unavailable(f"No node answers: {'; '.join(answer.silent for answer in answers)}.")
