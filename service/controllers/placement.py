"""Moves each shard's membership to the desired state of the node registry, and ends the operation when it is reached.

Each shard's leader makes one change at a time and keeps no state, so the next leader continues from the shard's
configuration. The metadata leader ends an operation once its own replicas, and the leaders of the other shards, show
that it is complete. Nothing here depends on the client that started the operation.

A shard that has had no leader for a minute does not block an operation. With two nodes dead, the other shards must
still be repairable.
"""

from collections.abc import Collection, Sequence

import structlog

from tallymq.raftlog.errors import RaftLogError
from tallymq.raftlog.membership import Change, ChangeRejection, Demote, Remove
from tallymq.raftlog.node.placement import DesiredMembers, is_as_desired, next_change
from tallymq.raftlog.settings import METADATA_SHARD, Member
from tallymq.service.core.admin.cluster.topology import members_of, places_of, reachable_nodes
from tallymq.service.core.alarm import RETRY_MS, Alarm, PerShard
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import shards_text
from tallymq.service.core.host import HEALTHY, Shard
from tallymq.service.core.leaderless import Absences, leaderless_text
from tallymq.service.core.queries.replica_queries import Members, members
from tallymq.txn.model.answers import NodeInfo, OperationInfo
from tallymq.txn.model.commands import EndOperation
from tallymq.txn.model.types import NodeStage, OperationStage
from tallymq.txn.queries import lookup

POLL_MS = 250
"""Poll interval while waiting for something without a notification, such as a replica catching up."""
IDLE_POLL_MS = 5_000
"""Poll interval while none of the awaited nodes is connected, which may last for days."""
LEADERLESS_POLL_MS = 5_000
"""Interval at which leaderless shards are recorded."""
DISK_FULL_MS_MAX = 120_000
"""How long a node may lack disk space before a cancelled operation ends without its replicas. Disks stall briefly."""
QUERIED_AT_ONCE = 64
"""Shards queried concurrently. Each may need a request to another node."""

log = structlog.get_logger("tallymq.service.controllers.placement")


def joined_members(cluster: Cluster, shard: int) -> DesiredMembers:
    """Return a shard's desired members according to the registry; none if the registry is empty.

    A node that lost its disk gets its old replicas back. Until it rejoins, its slots stay empty and nothing else moves.
    """
    nodes = lookup.nodes(cluster.metadata.view)
    return _only_joined(members_of(cluster, cluster.layout, places_of(nodes), shard), nodes)


def _only_joined(desired: DesiredMembers, nodes: Sequence[NodeInfo]) -> DesiredMembers:
    joined = {node.name for node in nodes if node.stage is NodeStage.JOINED}
    return DesiredMembers(desired.voters & joined, desired.learners & joined)


class ShardPlacement:
    """Changes the members of one shard while this node leads it."""

    def __init__(self, cluster: Cluster, shard: Shard, absences: Absences) -> None:
        self._cluster = cluster
        self._absences = absences
        self._shard = shard
        self.alarm = Alarm(cluster.now_ms, self._step, log.bind(work="placement", shard=shard.number))

    async def _step(self) -> None:
        shard, view = self._shard, self._cluster.metadata.view
        if not shard.is_leader:
            return
        if self._is_removed() and len(shard.configuration.voters) > 1:
            # The local registry is no longer updated, so let the next leader change the members, including this node. A
            # sole voter cannot transfer leadership and continues from the registry that it last saw.
            await self._change(None)
            self.alarm.set_due(self._cluster.now_ms() + RETRY_MS)
            return
        if not lookup.operations(view, 0, 1) and not self._are_bootstrap_members_registered():
            return
        if self._cluster.metadata.health != HEALTHY or self._is_replaying():
            # The local registry is stale by an unknown amount.
            self.alarm.set_due(self._cluster.now_ms() + RETRY_MS)
            return
        # Only the metadata shard binds a node to its storage ID. Until it has, another machine could be connected under
        # that name.
        named = {place.node for each in (shard, self._cluster.metadata) for place in each.configuration.places}
        registered = lookup.nodes(view)
        nodes = [
            node
            for node in registered
            if node.stage is NodeStage.JOINED and (shard.number == METADATA_SHARD or node.name in named)
        ]
        complete = members_of(self._cluster, self._cluster.layout, places_of(registered), shard.number)
        desired = _only_joined(complete, registered)
        change, pause_ms = None, POLL_MS
        if shard.is_configuration_applied:
            if is_as_desired(shard.configuration, desired):
                return
            change = next_change(
                shard.configuration,
                {node.name: Member(node.name, node.peer_host, node.peer_port) for node in nodes},
                desired,
                self._cluster.node,
                shard.has_caught_up,
                self._cluster.host.connected_peers(),
                awaited=self._awaited(complete, desired, registered),
                full={peer.member for peer in shard.peer_progress() if peer.lacks_space},
                zones={node.name: node.zone for node in registered},
            )
            if change is None and not self._is_member_pending(desired):
                pause_ms = IDLE_POLL_MS
        if change is None or await self._change(change):
            # The shard reports membership changes, but everything else must be polled.
            self.alarm.set_due(self._cluster.now_ms() + pause_ms)
        else:
            self.alarm.set_due(self._cluster.now_ms() + RETRY_MS)

    def _awaited(self, complete: DesiredMembers, desired: DesiredMembers, registered: Sequence[NodeInfo]) -> set[str]:
        """Return the nodes that must get their replica before another node gives one up.

        These are the nodes that may return soon and the node that a running operation wants. They also include nodes
        that lost their disk, whether or not they keep this shard: they can rejoin only when no shard lists their old
        replica.
        """
        running = lookup.running_operation(self._cluster.metadata.view)
        node_to_add = running.node_to_add if running else ""
        lost = {node.name for node in registered if node.stage is NodeStage.WAITING}
        soon = {node for node in desired.voters if node == node_to_add or self._absences.may_return(node)}
        return soon | lost & (complete.voters | {place.node for place in self._shard.configuration.places})

    def _is_member_pending(self, desired: DesiredMembers) -> bool:
        """Return whether a connected node still lacks its replica or its vote."""
        voters, learners = {*self._shard.voters}, {*self._shard.learners}
        missing = (desired.voters - voters) | (desired.learners - voters - learners)
        return not missing.isdisjoint(reachable_nodes(self._cluster))

    def _are_bootstrap_members_registered(self) -> bool:
        """Return whether the registry can be used before the first operation, when it may lack bootstrap members.

        Until then the settings alone define the members. But if shards are on a subset of the nodes, their bootstrap
        members were chosen without regard to zones, which only the registry has.
        """
        if self._cluster.is_fully_replicated:
            return False
        known = {node.name for node in lookup.nodes(self._cluster.metadata.view) if node.stage is NodeStage.JOINED}
        return known >= {*self._cluster.metadata.voters, *self._cluster.metadata.learners}

    def _is_replaying(self) -> bool:
        """Return whether the local metadata replica has yet to catch up, as after a restart, with a known leader."""
        metadata = self._cluster.metadata
        return bool(metadata.leader) and not (metadata.is_leader or metadata.is_following or self._is_removed())

    def _is_removed(self) -> bool:
        """Return whether this node was removed from the metadata shard, so that its replica stays stale."""
        has_held = bool(self._cluster.metadata.configuration.voters)
        return has_held and self._cluster.host.membership(METADATA_SHARD) == "none"

    async def _change(self, change: Change | None) -> bool:
        """Make a membership change, or transfer leadership if `change` is None; return whether it succeeded.

        A leader never removes or demotes itself. It transfers leadership, and the next leader does it.
        """
        shard = self._shard
        own = shard.configuration.member_on(self._cluster.node)
        try:
            if change is None or (isinstance(change, Remove | Demote) and change.member == own):
                rejection = await shard.transfer()
            else:
                rejection = await shard.change_members(change)
        except RaftLogError as error:
            # The next step reads the outcome from the configuration.
            log.info("members may have changed", shard=shard.number, error=str(error))
            return False
        if rejection is not None:
            log.info("members did not change", shard=shard.number, change=repr(change), error=_describe(rejection))
            return False
        log.info("members changed", shard=shard.number, change=repr(change))
        return True


class PlacementController:
    """Changes the members of all led shards and, on the metadata leader, ends operations."""

    def __init__(self, cluster: Cluster, absences: Absences) -> None:
        self._cluster = cluster
        self.absences = absences
        self.shards = PerShard(cluster.shards, lambda shard: ShardPlacement(cluster, shard, absences))
        self._ending = Alarm(lambda: cluster.metadata.clock_ms, self._end, log.bind(work="ending operations"))
        self._watching = Alarm(cluster.now_ms, self._watch, log.bind(work="watching leaders"))
        # The operation being cancelled, and since when the node that it restores has lacked disk space.
        self._disk_full = (0, 0)
        self._registry: tuple[Sequence[NodeInfo], OperationInfo | None] = ((), None)

    def start(self) -> None:
        """Start the loops that concern all shards."""
        self._ending.start()
        self._watching.start()

    def stop(self) -> None:
        """Stop those loops."""
        self._ending.stop()
        self._watching.stop()

    def metadata_changed(self) -> None:
        """Wake all shards if the registry changed. Topic and group changes are far more frequent and are ignored."""
        view = self._cluster.metadata.view
        registry = (lookup.nodes(view), lookup.running_operation(view))
        if registry != self._registry:
            self._registry = registry
            self.wake()

    def wake(self) -> None:
        """Wake all shards."""
        for each in self.shards.values():
            each.alarm.ring()
        self._ending.ring()

    def wake_shard(self, shard: int) -> None:
        """Wake a shard that this node has started to lead, or whose members changed."""
        self.shards[shard].alarm.ring()
        self._ending.ring()

    def peer_connected(self) -> None:
        """Wake all shards, staggered over one poll interval."""
        now_ms = self._cluster.now_ms()
        for place, each in enumerate(self.shards.values()):
            each.alarm.set_due(now_ms + POLL_MS * place // len(self.shards))
        self._ending.ring()

    async def _watch(self) -> None:
        self._cluster.leaderless.refresh()
        self._watching.set_due(self._cluster.now_ms() + LEADERLESS_POLL_MS)

    async def _end(self) -> None:
        """End the running operation if it is complete or its token has expired."""
        metadata = self._cluster.metadata
        running = lookup.running_operation(metadata.view)
        if running is None or not metadata.is_leader:
            return
        cannot_restore = self._cannot_restore(running)
        if running.waits_for:
            node = lookup.node(metadata.view, running.waits_for)
            expires_ms = node.expires_ms if node is not None else 0
            if metadata.clock_ms < expires_ms:
                self._ending.set_due(expires_ms)
                return
            command = EndOperation(running.operation, OperationStage.FAILED, "its token was not used in time")
        elif unsettled := await self._unsettled(running, list_all=cannot_restore):
            if not cannot_restore:
                # Shards that other nodes lead must be polled.
                self._ending.set_due(metadata.clock_ms + POLL_MS)
                return
            command = EndOperation(
                running.operation, OperationStage.CANCELLED, self._not_restored_text(running.node_to_add, unsettled)
            )
        else:
            is_undone = running.stage is OperationStage.CANCELLING
            outcome = OperationStage.CANCELLED if is_undone else OperationStage.DONE
            command = EndOperation(running.operation, outcome, leaderless_text(self.absences, running.node_to_remove))
        await self._cluster.require(metadata, command)

    async def _unsettled(self, running: OperationInfo, *, list_all: bool) -> list[int]:
        """Return shards that lack the members that an operation wants: all if `list_all`, otherwise at least one."""
        found: list[int] = []
        skipped = self.absences.given_up(running.node_to_remove)
        shards = [shard for number, shard in self._cluster.shards.items() if number not in skipped]
        for first in range(0, len(shards), QUERIED_AT_ONCE):
            part = shards[first : first + QUERIED_AT_ONCE]
            answers, refused = await self._cluster.query_each(members, part)
            found += refused
            found += [
                shard.number
                for shard in part
                if shard.number in answers and not self._is_settled(shard, answers[shard.number], running)
            ]
            if found and not list_all:
                break
        return found

    def _is_settled(self, shard: Shard, now: Members, running: OperationInfo) -> bool:
        """Return whether a shard has the members that an operation wants.

        Other nodes, which may be dead, are not waited for: the shard's leader restores their replicas when they return.
        Neither are shards that have long been leaderless: their next leader follows the registry.
        """
        if self._cluster.holds(shard) and shard.health != HEALTHY:
            return False
        desired = joined_members(self._cluster, shard.number)
        is_voter = running.node_to_add in now.voters
        return (
            now.applied
            and (is_voter or running.node_to_add not in desired.voters)
            and (
                is_voter
                or running.node_to_add not in desired.learners
                or self._is_caught_up_learner(shard, running.node_to_add)
            )
            and (not running.node_to_remove or running.node_to_remove not in (*now.voters, *now.learners))
        )

    def _is_caught_up_learner(self, shard: Shard, node: str) -> bool:
        """Return whether a node is a caught-up learner of the metadata shard, which this node leads."""
        return node in shard.learners and shard.has_caught_up(node)

    def _cannot_restore(self, running: OperationInfo) -> bool:
        """Return whether the node that a cancellation restores may be dead, or lacks the space for its replicas."""
        if running.stage is not OperationStage.CANCELLING or not running.node_to_add:
            return False
        if running.node_to_add not in self._cluster.nodes_low_on_space():
            self._disk_full = (0, 0)
        elif self._disk_full[0] != running.operation:
            self._disk_full = (running.operation, self._cluster.now_ms())
        is_full = (
            self._disk_full[0] == running.operation and self._cluster.now_ms() - self._disk_full[1] >= DISK_FULL_MS_MAX
        )
        return is_full or not self.absences.may_return(running.node_to_add)

    def _not_restored_text(self, node: str, shards: Collection[int]) -> str:
        if self.absences.may_return(node):
            return f"{node} lacks disk space for its replicas of shard {shards_text(shards)}: free some to restore them"
        return (
            f"{node} cannot be reached and has no replica of shard {shards_text(shards)}: it gets them on its return; "
            f"if it does not return, run `tallymq node replace {node} {node}`"
        )


def _describe(rejection: ChangeRejection) -> str:
    return f"{rejection.name}: {rejection.value}"
