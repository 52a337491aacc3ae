"""Decides when a client falls back to forwarding, and when it returns to direct connections.

A node is *hidden* if it answers a forwarded call but cannot be reached at the address that it advertises. A dead node
answers neither, so it causes no fallback.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Collection, Mapping
from itertools import count

from tallymq._base.backoff import backoff_s
from tallymq._base.tasks import end_tasks
from tallymq._transport.channel import ADMIN, Channels, NodeChannel
from tallymq._transport.dial import ADVERTISE_HINT, FORWARD_AFTER_S, without_wildcard
from tallymq._transport.errors import is_unimplemented
from tallymq._transport.identity import is_same_process
from tallymq._transport.watch import RouteWatch
from tallymq.exceptions import TallyError
from tallymq.proto import FORWARD_TO_NODE, admin_pb2, messaging_pb2
from tallymq.proto.refusals import Error

log = logging.getLogger("tallymq")

PROBE_TIMEOUT_S = 2.0
GRACE_S = 0.25
"""How long a connection attempt may still take after the node has answered a forwarded call."""
ROUND_TRIPS = 4
"""A new connection may take this many times as long as a forwarded call, so that a slow link hides no node."""
VERIFIED_S = 10.0
"""A node that answered at its address is not probed again for this long, unless it is silent or refuses."""
PAUSE_S = 1.0
"""The least time between two rounds of probes."""
RECHECK_S_MIN, RECHECK_S_MAX = 2.0, 30.0
"""The pauses between attempts to return to direct connections."""


class Fallback:
    """Probes nodes in the background. Calls `switch` with the address to forward through, or with "" to stop."""

    def __init__(self, channels: Channels, switch: Callable[[str], None], watch: RouteWatch) -> None:
        self._watch = watch
        self._channels = channels
        self._switch = switch
        self._entry = ""
        self._nodes: Mapping[str, str] = {}
        self._route = messaging_pb2.RouteReply()
        self._suspected: set[str] = set()
        """The addresses at which requests or streams have failed since the last probes."""
        self._verified: dict[tuple[str, str], float] = {}
        """When each node last answered at an address, in loop time."""
        self._is_due = False
        self._decided = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def verified_addresses(self) -> list[str]:
        """Return the addresses at which the expected node has answered."""
        return [address for _, address in self._verified]

    async def observe(self, entry: str, route: messaging_pb2.RouteReply) -> None:
        """Take a route from `entry`, which can forward.

        The first call waits for the probes, so that no message goes to another cluster of the same name.
        """
        is_first = not self._entry
        nodes = {each.node: without_wildcard(each.client_address, entry) for each in route.nodes if each.client_address}
        self._entry = entry
        self._nodes = nodes
        self._route = route
        self._verified = {key: time for key, time in self._verified.items() if key in nodes.items()}
        if is_first and nodes.get(route.node) == entry and len({*nodes.values()}) == len(nodes):
            # The entry is at its advertised address, so the program's other addresses need no probe either.
            given = [(node, address) for node, address in nodes.items() if address in self._channels.seeds]
            self._verified = dict.fromkeys(given, asyncio.get_running_loop().time())
        self._start()
        if is_first:
            # If the entry is an advertised address, the others probably work too, and a silent one is just dead.
            # Otherwise allow for a direct and a forwarded probe, one after the other.
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(GRACE_S + (0 if entry in nodes.values() else 2 * PROBE_TIMEOUT_S)):
                    await self._decided.wait()

    def suspect(self, addresses: Collection[str]) -> None:
        """Probe those of these nodes that lead a shard and cannot be reached."""
        if failing := [*filter(self._channels.is_failing, addresses)]:
            self._suspected.update(failing)
            self._start()

    async def close(self) -> None:
        """Stop probing."""
        await end_tasks([self._task] if self._task else [])

    def _start(self) -> None:
        self._is_due = True
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._run())

    @property
    def _is_thorough(self) -> bool:
        """Whether to probe on any doubt: the entry has pushed no route yet, or requests keep failing."""
        return not self._route.heartbeat_ms or self._watch.is_overdue

    async def _run(self) -> None:
        is_repeated = False
        while self._is_due:
            self._is_due = False
            suspects = self._suspects()
            reasons = await asyncio.gather(*(self._why_hidden(*suspect) for suspect in suspects))
            hidden = {suspect: reason for suspect, reason in zip(suspects, reasons, strict=True) if reason}
            if hidden and (is_repeated or hidden.keys() - self._verified.keys()):
                await self._forward(next(iter(hidden.values())))
                hidden.clear()
            # A node that used to be reachable gets a second round: while it stops, its client port closes first.
            is_repeated = bool(hidden)
            self._is_due |= is_repeated
            self._decided.set()
            await asyncio.sleep(PAUSE_S if suspects else 0)
        self._suspected.clear()

    def _needed(self) -> set[str]:
        """Return the leaders that the entry could forward to, or without any, all nodes that it could forward to."""
        leaders = {shard.leader for shard in self._route.shards}
        connected = {each.node for each in self._route.nodes if not each.disconnected}
        return (connected & leaders) or connected

    def _suspects(self) -> list[tuple[str, str]]:
        """Return the name and address of each needed node that may be hidden."""
        needed = self._needed()
        return [(node, at) for node, at in self._nodes.items() if node in needed and self._may_be_hidden(node, at)]

    def _may_be_hidden(self, node: str, address: str) -> bool:
        if (verified_time := self._verified.get((node, address))) is None:
            return True
        if self._channels.is_failing(address):
            return self._is_thorough or address in self._suspected
        return self._is_thorough and asyncio.get_running_loop().time() - verified_time >= VERIFIED_S

    async def _forward(self, reason: str) -> None:
        """Forward until some node is reachable and none is hidden."""
        log.warning("Forwarding through %s, because %s", self._entry, reason)
        self._switch(self._entry)
        self._decided.set()
        for attempt in count():
            await asyncio.sleep(backoff_s(attempt, RECHECK_S_MIN, RECHECK_S_MAX))
            began, nodes = asyncio.get_running_loop().time(), self._nodes.items()
            await asyncio.gather(*(self._why_unreachable(*each) for each in nodes))
            missing = [node for node, address in nodes if self._verified.get((node, address), 0) < began]
            if len(missing) < len(nodes) and not any(await asyncio.gather(*map(self._ask_forwarded, missing))):
                break
        log.info("The nodes can be reached directly again; forwarding ends")
        self._switch("")

    async def _why_hidden(self, node: str, address: str) -> str:
        """Return why the node is hidden, or "" if it is reachable or dead."""
        loop, channel = asyncio.get_running_loop(), self._channels.of(address)
        if (node, address) in self._verified and not self._is_thorough:
            # A node that many clients connect to at once is slow to accept them.
            is_connected = not await channel.why_unreachable(self._watch.spread_s / 2)
            if (is_connected and not self._channels.is_silent(address)) or node not in self._needed():
                return ""
        direct = asyncio.create_task(self._why_unreachable(node, address))
        try:
            await asyncio.wait([direct], timeout=0 if self._channels.is_silent(address) else FORWARD_AFTER_S - GRACE_S)
            began = loop.time()
            if (direct.done() and not direct.result()) or not await self._ask_forwarded(node):
                return ""
            connect_s = max(FORWARD_AFTER_S, ROUND_TRIPS * (loop.time() - began), self._watch.spread_s / 2)
            await asyncio.wait([direct], timeout=GRACE_S)
            if direct.done():
                return direct.result()
            # A slow answer on an open connection may be load, so a new connection decides.
            if await channel.close_if_cut_off(connect_s):
                # This takes longer than a node takes to stop, so it needs no second round.
                self._verified.pop((node, address), None)
            if (error := self._connect_error(address)) or (node, address) in self._verified:
                return error
            # The address is reachable, but it is not yet known whether the node or a namesake answers there.
            return await direct
        finally:
            await end_tasks([direct])

    async def _why_unreachable(self, node: str, address: str) -> str:
        """Ask who is at the address. Return why that is not the node, or "" if it is or may be."""
        try:
            found = await _get_node(self._channels.of(address))
        except TallyError as error:
            if error.name == Error.OTHER_CLUSTER or is_unimplemented(error):
                return f"{address}, the address of {node}, does not belong to this cluster."
            return self._connect_error(address)
        if found.node.node != node:
            return f"{found.node.node} answers at {address}, the address of {node}."
        if (expected := await self._ask_forwarded(node)) and not is_same_process(found.report, expected):
            return f"a node of another cluster with the same names answers at {address}."
        self._verified[node, address] = asyncio.get_running_loop().time()
        return ""

    def _connect_error(self, address: str) -> str:
        # The hint is for a node that may be down.
        return self._channels.connect_errors().get(address, "").removesuffix(ADVERTISE_HINT).rstrip()

    async def _ask_forwarded(self, node: str) -> admin_pb2.NodeReport | None:
        """Return the node's report by way of the entry, or None if it does not answer."""
        try:
            found = await _get_node(self._channels.of(self._entry).forwarding(FORWARD_TO_NODE + node))
        except TallyError:
            return None
        return found.report if found.node.node == node else None


async def _get_node(channel: NodeChannel) -> admin_pb2.GetNodeReply:
    return await channel.unary(ADMIN + "GetNode", admin_pb2.GetNodeRequest(), admin_pb2.GetNodeReply, PROBE_TIMEOUT_S)
