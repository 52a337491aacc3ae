"""Brings the members of each shard to where the registry wants them, and ends the operation once they are there.

The leader of each shard takes one step at a time, and remembers nothing: whoever leads next goes on from what the
shard's configuration says. The leader of the metadata shard ends an operation once it is complete, by its own copies
and, of shards that it has none of, by their leaders' word. Nothing here waits for who asked for it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence

import structlog

from tallymq.raftlog.errors import RaftLogError
from tallymq.raftlog.membership import Change, Demote, Refusal, Remove
from tallymq.raftlog.node.placement import NodePlace, Wished, is_as_wished, next_change, wished_members
from tallymq.raftlog.settings import METADATA_SHARD, Member
from tallymq.service.core.alarm import RETRY_MS, Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import shards_text
from tallymq.service.core.host import HEALTHY, Shard
from tallymq.service.core.leaderless import Absences, leaderless_text
from tallymq.service.peers.replica_queries import Members, members
from tallymq.txn.model.answers import NodeInfo, OperationInfo
from tallymq.txn.model.commands import EndOperation
from tallymq.txn.model.types import NodeStage, OperationStage
from tallymq.txn.queries import lookup

LOOK_MS = 250
"""How soon to look again while something is awaited that comes without a notice: a copy that catches up, a node."""
KEPT_MS = 5_000
"""The same while nobody who could come is here: copies are kept as they are, perhaps for days."""
WATCH_MS = 5_000
"""Pause between looks at which shards nobody leads."""
SHORT_MS = 120_000
"""So long a node has no room for its copies before a cancelled operation ends without them: disks hang for moments."""
ASKED_AT_ONCE = 64
"""Shards, of each of which another node may have to be asked."""

log = structlog.get_logger("tallymq.service.controllers.placement")


def places_of(nodes: Sequence[NodeInfo], *, adding: str = "", removing: str = "", zone: str = "") -> list[NodePlace]:
    """Return the nodes among which copies are spread: as the registry says, or once one has come and another gone.

    `zone`: where the one that comes will be, if that is said; it is where it was only if it has not been removed. One
    that lost its disk is among them until it is back.
    """
    zones = {
        node.name: node.zone
        for node in nodes
        # Of one that is new nobody knows yet where it is reached.
        if node.stage is NodeStage.JOINED or (node.stage is NodeStage.WAITING and node.peer_host)
    }
    zones.pop(removing, None)
    if adding:
        known = {node.name: node.zone for node in nodes if node.stage is not NodeStage.REMOVED}
        zones[adding] = zone or known.get(adding, "")
    return [NodePlace(*place) for place in zones.items()]


def wished_of(cluster: Cluster, shard: int) -> Wished:
    """Return who is to have a shard, by what the registry says; none where it has no nodes.

    One that lost its disk is to have again what it had: until it is back its place stays free, and nothing else moves.
    """
    nodes = lookup.nodes(cluster.metadata.view)
    return _present(wished_members(places_of(nodes), shard, cluster.copies), nodes)


def _present(wished: Wished, nodes: Sequence[NodeInfo]) -> Wished:
    joined = {node.name for node in nodes if node.stage is NodeStage.JOINED}
    return Wished(wished.voters & joined, wished.learners & joined)


class ShardPlacing:
    """The members of one shard; works while this node leads it."""

    def __init__(self, cluster: Cluster, shard: Shard, absences: Absences) -> None:
        self._cluster = cluster
        self._absences = absences
        self._shard = shard
        self.alarm = Alarm(cluster.now_ms)

    async def run(self) -> None:
        """Take the next step whenever there is one, for ever."""
        await self.alarm.serve(self._step, log.bind(work="placing", shard=self._shard.number))

    async def _step(self) -> None:
        shard, view = self._shard, self._cluster.metadata.view
        if not shard.is_leader:
            return
        if self._is_left_out() and len(shard.configuration.voters) > 1:
            # What it would go by stays as it was. Whoever leads next sees to the members, to this one among them. Where
            # there is nobody else yet, the last that it knew says who is to come.
            await self._ask(None)
            self.alarm.set_due(self._cluster.now_ms() + RETRY_MS)
            return
        if not lookup.operations(view, 0, 1) and not self._are_founders_known():
            return
        if self._cluster.metadata.health != HEALTHY:
            # What it says of the nodes is old, and nobody knows how old.
            self.alarm.set_due(self._cluster.now_ms() + RETRY_MS)
            return
        # Only the metadata shard says which disk a node is: until then another machine may be connected under its name.
        named = {place.node for each in (shard, self._cluster.metadata) for place in each.configuration.places}
        registered = lookup.nodes(view)
        nodes = [
            node
            for node in registered
            if node.stage is NodeStage.JOINED and (shard.number == METADATA_SHARD or node.name in named)
        ]
        complete = wished_members(places_of(registered), shard.number, self._cluster.copies)
        wished = _present(complete, registered)
        change, pause_ms = None, LOOK_MS
        if shard.is_configuration_applied:
            if is_as_wished(shard.configuration, wished):
                return
            change = next_change(
                shard.configuration,
                {node.name: Member(node.name, node.peer_host, node.peer_port) for node in nodes},
                wished,
                self._cluster.node,
                shard.has_caught_up,
                self._cluster.host.connected_peers(),
                awaited=self._awaited(complete, wished, registered),
                full={copy.member for copy in shard.peer_copies() if copy.lacks_space},
                zones={node.name: node.zone for node in registered},
            )
            if change is None and not self._is_coming(wished):
                pause_ms = KEPT_MS
        if change is None or await self._ask(change):
            # What was changed is told by the shard; what else is awaited comes without a notice.
            self.alarm.set_due(self._cluster.now_ms() + pause_ms)
        else:
            self.alarm.set_due(self._cluster.now_ms() + RETRY_MS)

    def _awaited(self, complete: Wished, wished: Wished, registered: Sequence[NodeInfo]) -> set[str]:
        """Return for whom others wait before they give a copy up.

        For those that may come soon, and for whom an operation wants until that is cancelled. And for those that lost
        their disks, and have still to join: they can only once no shard names their former selves, to be kept or not.
        """
        running = lookup.running_operation(self._cluster.metadata.view)
        wanted = running.wants if running else ""
        lost = {node.name for node in registered if node.stage is NodeStage.WAITING}
        soon = {node for node in wished.voters if node == wanted or self._absences.may_return(node)}
        return soon | lost & (complete.voters | {place.node for place in self._shard.configuration.places})

    def _is_coming(self, wished: Wished) -> bool:
        """Return whether a node that can be reached has still to get its copy, or its vote."""
        voters, learners = {*self._shard.voters}, {*self._shard.learners}
        missing = (wished.voters - voters) | (wished.learners - voters - learners)
        return not missing.isdisjoint(self._cluster.host.connected_peers() | {self._cluster.node})

    def _are_founders_known(self) -> bool:
        """Return whether to go by the registry before the first operation, when it may lack founders.

        Their settings alone say who the members are then. But where shards live on some of the nodes, who founded them
        was chosen without a word of zones, which the registry has.
        """
        if self._cluster.is_everywhere:
            return False
        known = {node.name for node in lookup.nodes(self._cluster.metadata.view) if node.stage is NodeStage.JOINED}
        return known >= {*self._cluster.metadata.voters, *self._cluster.metadata.learners}

    def _is_left_out(self) -> bool:
        """Return whether this node held the metadata and was told that it does no more: its copy is old for ever."""
        has_held = bool(self._cluster.metadata.configuration.voters)
        return has_held and self._cluster.host.membership(METADATA_SHARD) == "none"

    async def _ask(self, change: Change | None) -> bool:
        """Return whether the change is made, None: to hand over.

        The leader does not take its own vote: it hands over, and the next one does.
        """
        shard = self._shard
        own = shard.configuration.member_on(self._cluster.node)
        try:
            if change is None or (isinstance(change, Remove | Demote) and change.member == own):
                refusal = await shard.transfer()
            else:
                refusal = await shard.change_members(change)
        except RaftLogError as error:
            # Whatever became of it, the configuration says it.
            log.info("members may have changed", shard=shard.number, error=str(error))
            return False
        if refusal is not None:
            log.info("members did not change", shard=shard.number, change=repr(change), refusal=_sentence(refusal))
            return False
        log.info("members changed", shard=shard.number, change=repr(change))
        return True


class Placing:
    """The members of every shard that this node leads, and the end of operations where it leads the metadata."""

    def __init__(self, cluster: Cluster, absences: Absences) -> None:
        self._cluster = cluster
        self.absences = absences
        self._shards = {number: ShardPlacing(cluster, shard, self.absences) for number, shard in cluster.shards.items()}
        self._ending = Alarm(lambda: cluster.metadata.clock_ms)
        self._watching = Alarm(cluster.now_ms)
        # The operation that is being cancelled, and since when the node that it wants has no room.
        self._short = (0, 0)
        self._registry: tuple[Sequence[NodeInfo], OperationInfo | None] = ((), None)
        self._tasks: list[asyncio.Task[None]] = []

    def start(self) -> None:
        """Begin to look."""
        loop = asyncio.get_running_loop()
        self._tasks = [loop.create_task(each.run()) for each in self._shards.values()]
        self._tasks.append(loop.create_task(self._ending.serve(self._end, log.bind(work="ending operations"))))
        self._watching.start(self._watch, log.bind(work="watching leaders"))

    def stop(self) -> None:
        """Look no more."""
        for task in self._tasks:
            task.cancel()
        for alarm in (self._ending, self._watching, *(each.alarm for each in self._shards.values())):
            alarm.close()

    def metadata_changed(self) -> None:
        """Look at every shard soon if it is the registry that changed: topics and groups come by the thousand."""
        view = self._cluster.metadata.view
        registry = (lookup.nodes(view), lookup.running_operation(view))
        if registry != self._registry:
            self._registry = registry
            self.wake()

    def wake(self) -> None:
        """Look at every shard soon."""
        for each in self._shards.values():
            each.alarm.ring()
        self._ending.ring()

    def wake_shard(self, shard: int) -> None:
        """This node leads a shard from now on, or its members changed."""
        self._shards[shard].alarm.ring()
        self._ending.ring()

    def peer_connected(self) -> None:
        """A node can be reached from now on: look at every shard soon, one after the other."""
        now_ms = self._cluster.now_ms()
        for place, each in enumerate(self._shards.values()):
            each.alarm.set_due(now_ms + LOOK_MS * place // len(self._shards))
        self._ending.ring()

    def peer_disconnected(self, node: str) -> None:
        """A node cannot be reached from now on."""
        self.absences.left(node)

    async def _watch(self) -> None:
        self._cluster.leaderless.look()
        self._watching.set_due(self._cluster.now_ms() + WATCH_MS)

    async def _end(self) -> None:
        """End the operation that is complete, or whose token was not used in time."""
        metadata = self._cluster.metadata
        running = lookup.running_operation(metadata.view)
        if running is None or not metadata.is_leader:
            return
        is_lost = self._is_lost(running)
        if running.waits_for:
            node = lookup.node(metadata.view, running.waits_for)
            expires_ms = node.expires_ms if node is not None else 0
            if metadata.clock_ms < expires_ms:
                self._ending.set_due(expires_ms)
                return
            command = EndOperation(running.operation, OperationStage.FAILED, "its token was not used in time")
        elif unsettled := await self._unsettled(running, are_all_wanted=is_lost):
            if not is_lost:
                # Copies that others lead change without a notice of what we wait for.
                self._ending.set_due(metadata.clock_ms + LOOK_MS)
                return
            command = EndOperation(running.operation, OperationStage.CANCELLED, self._loss(running.wants, unsettled))
        else:
            is_undone = running.stage is OperationStage.CANCELLING
            outcome = OperationStage.CANCELLED if is_undone else OperationStage.DONE
            command = EndOperation(running.operation, outcome, leaderless_text(self.absences, running.unwanted))
        await self._cluster.require(metadata, command)

    async def _unsettled(self, running: OperationInfo, *, are_all_wanted: bool) -> list[int]:
        """Return shards that do not have the members yet that an operation wants: all of them, or some."""
        found: list[int] = []
        given_up = self.absences.given_up(running.unwanted)
        shards = [shard for number, shard in self._cluster.shards.items() if number not in given_up]
        for first in range(0, len(shards), ASKED_AT_ONCE):
            part = shards[first : first + ASKED_AT_ONCE]
            answers, refused = await self._cluster.query_each(members, part)
            found += refused
            found += [
                shard.number
                for shard in part
                if shard.number in answers and not self._is_settled(shard, answers[shard.number], running)
            ]
            if found and not are_all_wanted:
                break
        return found

    def _is_settled(self, shard: Shard, now: Members, running: OperationInfo) -> bool:
        """Return whether a shard has the members that an operation wants, as this node's copy or its leader says.

        Other nodes, which may be dead, are not waited for: a shard's leader brings their copies back once they are
        there. Nor are shards that nobody leads for long: whoever leads them again goes by the registry.
        """
        if self._cluster.holds(shard) and shard.health != HEALTHY:
            return False
        wished = wished_of(self._cluster, shard.number)
        is_voter = running.wants in now.voters
        return (
            now.applied
            and (is_voter or running.wants not in wished.voters)
            and (is_voter or running.wants not in wished.learners or self._listens(shard, running.wants))
            and (not running.unwanted or running.unwanted not in (*now.voters, *now.learners))
        )

    def _listens(self, shard: Shard, node: str) -> bool:
        """Return whether a node has all of the metadata shard, which is led here, without a vote in it."""
        return node in shard.learners and shard.has_caught_up(node)

    def _is_lost(self, running: OperationInfo) -> bool:
        """Return whether a node that is to stay after all may be dead, or has no room for what it gave up."""
        if running.stage is not OperationStage.CANCELLING or not running.wants:
            return False
        if running.wants not in self._cluster.short_of_room():
            self._short = (0, 0)
        elif self._short[0] != running.operation:
            self._short = (running.operation, self._cluster.now_ms())
        is_short = self._short[0] == running.operation and self._cluster.now_ms() - self._short[1] >= SHORT_MS
        return is_short or not self.absences.may_return(running.wants)

    def _loss(self, node: str, shards: Collection[int]) -> str:
        if self.absences.may_return(node):
            return (
                f"{node} has no room for its copies of shard {shards_text(shards)}: it gets them once its disk has some"
            )
        return (
            f"{node} cannot be reached and has no copy of shard {shards_text(shards)}: it gets them once it is back; "
            f"if it does not come back, `tallymq node replace {node} {node}`"
        )


def _sentence(refusal: Refusal) -> str:
    return f"{refusal.name}: {refusal.value}"
