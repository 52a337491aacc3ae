"""Membership operations: add, remove and replace nodes, follow or cancel an operation, and transfer leadership.

- Operations go to the metadata leader, because only it knows whether another one is running.
- A dry run applies the real command to the current state and discards the changes, so it fails whenever the real
  call would.
- The secret of a join token appears only in the result of the call that created it.
- Dry runs need the same permission as changes.
"""

import secrets
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field

from tallymq.proto.bounds import CLOCK_SKEW_MS_MAX
from tallymq.proto.broker_logic.validation import (
    LIMIT_DEFAULT,
    LIMIT_MAX,
    TIME_MS_MAX,
    TOKEN_LIFETIME_MS_MAX,
    TOKEN_LIFETIME_MS_MIN,
    ZONE_BYTES_MAX,
    check_node_name,
    check_present,
    check_range,
    check_text,
)
from tallymq.raftlog.membership import ChangeRejection
from tallymq.raftlog.node.placement import DesiredMembers
from tallymq.raftlog.settings import METADATA_SHARD, SHARDS_MAX
from tallymq.service.auth.join_identity import JoinIdentity
from tallymq.service.auth.tokens import SECRET_BYTES, Token
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.admin.cluster import plans
from tallymq.service.core.admin.cluster.plans import ConfiguredZones, Replicas, Step, StepKind
from tallymq.service.core.admin.cluster.topology import (
    base_layout,
    declared_nodes_max,
    members_of,
    places_of,
    reachable_nodes,
)
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.current_change import about_to_change
from tallymq.service.core.errors import Error, Refused, clipped, from_outcome
from tallymq.service.core.host import HEALTHY, Shard
from tallymq.service.core.leaderless import Absences, leaderless_text
from tallymq.service.core.queries.replica_queries import Members, members
from tallymq.txn import machine
from tallymq.txn.model import outcomes
from tallymq.txn.model.answers import OperationInfo
from tallymq.txn.model.commands import (
    Barrier,
    BeginAdd,
    BeginRemove,
    BeginReplace,
    CancelOperation,
    Command,
    Entry,
    PutLayout,
)
from tallymq.txn.model.types import NodeStage, OperationKind, OperationStage
from tallymq.txn.queries import lookup

TOKEN_LIFETIME_MS_DEFAULT = 3_600_000
NUMBER_MAX = (1 << 63) - 1
TEXT_BYTES_MAX = 1_024

_TRANSFER_ERRORS = {
    ChangeRejection.NOT_A_VOTER: Error.NOT_A_VOTER,
    ChangeRejection.NOT_A_MEMBER: Error.NOT_A_VOTER,
    ChangeRejection.NOT_CAUGHT_UP: Error.NOT_CAUGHT_UP,
    ChangeRejection.NOT_IN_TIME: Error.TRANSFER_FAILED,
}


@dataclass(frozen=True)
class Operation:
    """An operation and its progress."""

    info: OperationInfo
    text: str
    """The stored text and, while it runs, what blocks it."""
    token_end_time_ms: int
    """When the token of the awaited node expires; 0 if no node is awaited."""
    target_shards: list[int]
    """While it runs, the shards that the incoming node gets. Empty if every node has all shards."""


@dataclass(frozen=True)
class MembershipChange:
    """The plan of a change. A dry run starts no operation and returns no join token."""

    steps: list[Step]
    operation: Operation | None = None
    token: str = field(default="", repr=False)


class MembershipAdmin:
    """Membership use cases. `is_standalone`: the node is configured without peers and keeps no node registry."""

    def __init__(
        self,
        cluster: Cluster,
        identity: JoinIdentity,
        absences: Absences,
        configured_zones: Callable[[], Awaitable[ConfiguredZones]],
        *,
        is_standalone: bool,
    ) -> None:
        self._cluster = cluster
        self.identity = identity
        """The server replaces it when the peer certificate is reloaded."""
        self._absences = absences
        self._configured_zones = configured_zones
        self._is_standalone = is_standalone

    async def add_node(
        self, principal: Principal, node: str, *, zone: str = "", token_lifetime_ms: int = 0, dry_run: bool = False
    ) -> MembershipChange:
        """Start adding a node, and issue its join token."""
        check_node_name(node, "node")
        check_text(zone, 0, ZONE_BYTES_MAX, "zone")
        _check_lifetime(token_lifetime_ms)
        configured = await self._configured_zones()
        await self._cluster.catch_up(self._cluster.metadata)
        token, expires_ms = self._issue_token(node, token_lifetime_ms)
        nodes_max = declared_nodes_max(self._cluster, len(self._registered()) + 1)
        command = BeginAdd(node, zone, token.digest, expires_ms, principal.name, nodes_max)
        replicas = await self._replicas()
        self._check_begin(command, replicas)
        self._check_signers()
        steps = self._plan(replicas, configured, adding=node, zone=zone)
        return MembershipChange(steps) if dry_run else MembershipChange(steps, await self._begin(command), token.text)

    async def remove_node(self, principal: Principal, node: str, *, dry_run: bool = False) -> MembershipChange:
        """Start removing a node, unless a shard would lose its quorum."""
        check_node_name(node, "node")
        configured = await self._configured_zones()
        await self._cluster.catch_up(self._cluster.metadata)
        command = BeginRemove(node, principal.name)
        replicas = await self._replicas(removing=node)
        self._check_begin(command, replicas)
        plans.check_removal(node, replicas, reachable_nodes(self._cluster))
        steps = self._plan(replicas, configured, removing=node)
        return MembershipChange(steps) if dry_run else MembershipChange(steps, await self._begin(command))

    async def replace_node(
        self,
        principal: Principal,
        node: str,
        by: str,
        *,
        zone: str = "",
        token_lifetime_ms: int = 0,
        dry_run: bool = False,
    ) -> MembershipChange:
        """Start replacing `node` with the new node `by`, which may have the same name, and issue its join token."""
        check_node_name(node, "node")
        check_node_name(by, "by")
        check_text(zone, 0, ZONE_BYTES_MAX, "zone")
        _check_lifetime(token_lifetime_ms)
        configured = await self._configured_zones()
        await self._cluster.catch_up(self._cluster.metadata)
        known = lookup.node(self._cluster.metadata.view, node)
        zone = zone or (known.zone if known is not None else "")
        token, expires_ms = self._issue_token(by, token_lifetime_ms)
        command = BeginReplace(node, by, zone, token.digest, expires_ms, principal.name)
        replicas = await self._replicas(removing=node, by=by)
        self._check_begin(command, replicas)
        plans.check_replacement(node, by, replicas, reachable_nodes(self._cluster))
        self._check_signers(without=node if node == by or node not in reachable_nodes(self._cluster) else "")
        steps = self._plan(replicas, configured, adding=by, removing=node, zone=zone)
        return MembershipChange(steps) if dry_run else MembershipChange(steps, await self._begin(command), token.text)

    async def transfer_shard(
        self, principal: Principal, number: int, node: str, *, dry_run: bool = False
    ) -> tuple[list[Step], str]:
        """Transfer the leadership of a shard from this node to `node`. Return the plan and the resulting leader."""
        check_range(number, 0, SHARDS_MAX - 1, "shard")
        check_node_name(node, "node")
        shard = self._cluster.shards.get(number)
        if shard is None:
            raise Refused(Error.UNKNOWN_SHARD, f"shard {number}")
        self._cluster.require_leader(shard)
        if node not in shard.voters:
            raise Refused(Error.NOT_A_VOTER, f"{node} in shard {number}")
        if node not in reachable_nodes(self._cluster):
            raise Refused(Error.NODE_UNREACHABLE, node)
        if node in self._cluster.layout.drained:
            raise Refused(Error.NODE_DRAINED, node)
        for peer in shard.peer_progress():
            if peer.member == node and peer.lacks_space:
                raise Refused(Error.DISK_FULL, f"{node}, whose disk is full or has just stalled")
            if peer.member == node and peer.has_backlog:
                raise Refused(Error.NOT_CAUGHT_UP, node)
        steps = plans.to_transfer(node, replicas_of(shard, members(shard)))
        if steps and not dry_run:
            await about_to_change(shard)
            await self._transfer(shard, node)
        return steps, self._cluster.node if dry_run else node

    async def sync_shard_time(self, principal: Principal, number: int, caller_time_ms: int = 0) -> int:
        """Step a shard's time to that of most replicas' clocks, if the caller's clock agrees. Return the step."""
        check_range(number, 0, SHARDS_MAX - 1, "shard")
        check_range(caller_time_ms, 0, TIME_MS_MAX, "caller_time_ms")
        led = self._cluster.shards.get(number)
        if led is None:
            raise Refused(Error.UNKNOWN_SHARD, f"shard {number}")
        self._cluster.require_leader(led)
        if caller_time_ms and abs(apart_ms := led.clock_ms + led.clock.error_ms - caller_time_ms) > CLOCK_SKEW_MS_MAX:
            side = "ahead of" if apart_ms > 0 else "behind"
            message = (
                f"The nodes' clocks are {abs(apart_ms) // 1_000} s {side} the caller's clock. Nothing was changed."
            )
            raise Refused(Error.OUT_OF_RANGE, message=message, hint="Correct whichever clocks are wrong first.")
        await about_to_change(led)
        # This records any earlier step, which would keep the shard from taking another.
        await self._cluster.require(led, Barrier())
        self._cluster.require_leader(led)
        step_ms = led.clock.adopt_clocks()
        await self._cluster.require(led, Barrier())
        return step_ms

    async def list_operations(self, principal: Principal, before: int = 0, limit: int = 0) -> list[Operation]:
        """Return the operations numbered below `before` (default: all), newest first."""
        check_range(before, 0, NUMBER_MAX, "before")
        check_range(limit, 1, LIMIT_MAX, "limit", zero=True)
        await self._cluster.catch_up(self._cluster.metadata)
        found = lookup.operations(self._cluster.metadata.view, before, limit or LIMIT_DEFAULT)
        return [self._with_progress(info) for info in found]

    async def get_operation(self, principal: Principal, number: int) -> Operation:
        """Return one operation."""
        _check_number(number)
        await self._cluster.catch_up(self._cluster.metadata)
        return self._operation(number)

    async def cancel_operation(self, principal: Principal, number: int, *, dry_run: bool = False) -> MembershipChange:
        """Undo an operation: at once if no node has joined and no replica was removed, otherwise step by step."""
        _check_number(number)
        await self._cluster.catch_up(self._cluster.metadata)
        command = CancelOperation(number, principal.name)
        check_applies(self._cluster.metadata, command)
        steps = self._plan_undo(number, await self._replicas())
        if not dry_run:
            await self._cluster.require(self._cluster.metadata, command)
        return MembershipChange(steps, self._operation(number))

    def signer_warning(self, voters: frozenset[str], joining: str = "") -> str:
        """Return a warning if too few of these future voters of the metadata shard can sign, or else ""."""
        if not self.identity.needs_certificate:
            return ""
        return plans.signer_warning(voters, self._signers(voters - {joining}), joining)

    def _check_begin(self, command: Command, replicas: Sequence[Replicas]) -> None:
        """Raise Refused if a node with replicas is not registered yet, or if the state machine rejects the command."""
        missing = frozenset[str]().union(*(each.nodes for each in replicas)) - self._registered()
        if self._is_standalone and missing == {self._cluster.node}:
            raise Refused(Error.SINGLE_NODE, self._cluster.node)
        if missing:
            raise Refused(Error.REGISTRY_NOT_READY, ", ".join(sorted(missing)))
        check_applies(self._cluster.metadata, command)

    def _check_signers(self, without: str = "") -> None:
        """Raise Refused unless a voter of the metadata shard can sign the new node's certificate.

        `without` is a node that will be unavailable, or no longer a voter, when the new node joins.
        """
        voters = [node for node in self._cluster.metadata.voters if node != without]
        if not self.identity.needs_certificate or self._signers(voters):
            return
        if unreachable := [node for node in voters if node not in reachable_nodes(self._cluster)]:
            # A retryable error, because one of them may have the key and be back soon.
            detail = f"{', '.join(unreachable)}; no other voter of the metadata shard has `peer_ca_key`"
            raise Refused(Error.NODE_UNREACHABLE, detail)
        raise Refused(Error.NO_AUTHORITY, f"the voters of the metadata shard are {', '.join(voters)}")

    def _signers(self, nodes: Iterable[str]) -> list[str]:
        """Return those of these nodes that are reachable and can sign a new node's certificate."""
        own = {self._cluster.node} if self.identity.can_sign else set()
        return [node for node in nodes if node in own or self._cluster.host.admits(node)]

    def _registered(self) -> frozenset[str]:
        """Return the registered nodes that have not been removed."""
        nodes = lookup.nodes(self._cluster.metadata.view)
        return frozenset(node.name for node in nodes if node.stage is not NodeStage.REMOVED)

    async def _begin(self, command: Command) -> Operation:
        await store_base_layout(self._cluster)
        begun = await self._cluster.require(self._cluster.metadata, command)
        assert isinstance(begun, outcomes.OperationBegun)
        return self._operation(begun.operation)

    def _operation(self, number: int) -> Operation:
        found = lookup.operation(self._cluster.metadata.view, number)
        if found is None:
            raise Refused(Error.UNKNOWN_OPERATION, str(number))
        return self._with_progress(found)

    def _with_progress(self, info: OperationInfo) -> Operation:
        awaited = lookup.node(self._cluster.metadata.view, info.waits_for) if info.waits_for else None
        texts, shards = [info.text], []
        if info.ended_ms == 0:
            shards = self._target_shards(info)
            texts += [
                self._unhealthy_text(),
                self._disk_full_text(),
                leaderless_text(self._absences, info.node_to_remove),
            ]
        text = clipped("; ".join(filter(None, texts)), TEXT_BYTES_MAX)
        return Operation(info, text, 0 if awaited is None else awaited.expires_ms, shards)

    def _target_shards(self, running: OperationInfo) -> list[int]:
        if self._cluster.is_fully_replicated or not running.node_to_add:
            return []
        desired = self._desired(adding=running.node_to_add, removing=running.node_to_remove)
        return [number for number, each in sorted(desired.items()) if running.node_to_add in each.nodes]

    def _desired(self, *, adding: str, removing: str, zone: str = "") -> dict[int, DesiredMembers]:
        """Return each shard's desired members after adding one node, in `zone` if given, and removing another."""
        places = places_of(lookup.nodes(self._cluster.metadata.view), adding=adding, removing=removing, zone=zone)
        layout = base_layout(self._cluster)
        return {number: members_of(self._cluster, layout, places, number) for number in self._cluster.shards}

    def _unhealthy_text(self) -> str:
        """Name the unhealthy local replicas, which keep this node from seeing that an operation is complete."""
        stopped = [shard for shard in self._cluster.held() if shard.health != HEALTHY]
        if not stopped:
            return ""
        first = stopped[0]
        others = f", and {len(stopped) - 1} more" if len(stopped) > 1 else ""
        return f"blocked: {self._cluster.node}'s replica of shard {first.number} is unhealthy ({first.health}){others}"

    def _disk_full_text(self) -> str:
        full = self._cluster.nodes_low_on_space()
        return f"new replicas are waiting for disk space on {', '.join(sorted(full))}" if full else ""

    def _plan_undo(self, number: int, replicas: Sequence[Replicas]) -> list[Step]:
        found = lookup.operation(self._cluster.metadata.view, number)
        assert found is not None, "the state machine has just accepted the cancellation"
        removing, adding = _nodes_to_undo(found)
        steps = self._plan(replicas, configured={}, adding=adding, removing=removing, joins=False)
        full = self._cluster.nodes_low_on_space() - {adding} if removing else set()
        for step in steps:
            if step.node in full and step.kind is StepKind.ADD_LEARNER:
                step.text += (
                    f" Its disk is too full now: {removing} stays, and the operation waits, until it has space."
                )
        return steps

    def _plan(
        self,
        replicas: Sequence[Replicas],
        configured: ConfiguredZones,
        *,
        adding: str = "",
        removing: str = "",
        zone: str = "",
        joins: bool = True,
    ) -> list[Step]:
        """Return the steps of adding one node and removing another. `joins`: the added node must join first."""
        desired = self._desired(adding=adding, removing=removing, zone=zone)
        joining, emptied = adding if joins else "", adding if adding == removing else ""
        steps = plans.to_reach(replicas, desired, joining=joining, emptied=emptied)
        voters = desired[METADATA_SHARD].voters
        warnings = [plans.redundancy_warning(voters)] if removing and not adding else []
        warnings.append(self.signer_warning(voters, joining))
        places = places_of(lookup.nodes(self._cluster.metadata.view), adding=adding, removing=removing, zone=zone)
        warnings += plans.zone_warnings(places, desired, configured, joining)
        if steps:
            steps[-1].text = clipped(" ".join(filter(None, (steps[-1].text, *warnings))), TEXT_BYTES_MAX)
        return steps

    async def _transfer(self, shard: Shard, node: str) -> None:
        error = await shard.transfer(node)
        if error is ChangeRejection.NOT_LEADER:
            raise self._cluster.not_leader(shard)
        if error is not None:
            raise Refused(_TRANSFER_ERRORS.get(error, Error.CHANGE_IN_PROGRESS), f"shard {shard.number}: {error.value}")

    async def _replicas(self, *, removing: str = "", by: str = "") -> list[Replicas]:
        """Return the members of every shard that can be queried.

        When a node is being removed or replaced, a shard that cannot be queried raises Refused: NOT_LEADER if an
        election may be in progress, LAST_COPY or WOULD_LOSE_QUORUM if it is long leaderless and may need the node.
        """
        shards = self._cluster.shards
        leaderless = self._absences.leaderless()
        answers, errors = await self._cluster.query_each(members, [*shards.values()])
        for number in sorted(errors) if removing else ():
            if number not in leaderless:
                raise errors[number]
            if self._absences.may_return(removing):
                raise Refused(
                    Error.LAST_COPY, f"shard {number} has no leader, and {removing} may have its last replica"
                )
            if removing == by:
                # A new node of the same name would have lost the old node's votes and acknowledged entries there.
                raise Refused(Error.WOULD_LOSE_QUORUM, f"shard {number} has no leader: give the new node another name")
        return [replicas_of(shards[number], now) for number, now in sorted(answers.items())]

    def _issue_token(self, node: str, lifetime_ms: int) -> tuple[Token, int]:
        """Return a new join token and its expiry time."""
        token = Token(node, secrets.token_bytes(SECRET_BYTES), self.identity.authority, self.identity.is_tls)
        return token, self._cluster.metadata.clock_ms + (lifetime_ms or TOKEN_LIFETIME_MS_DEFAULT)


def check_applies(shard: Shard, command: Command) -> None:
    """Raise Refused if the state machine would reject the command now. Changes nothing."""
    (result,), _ = machine.apply(shard.view, Entry(shard.last_index + 1, shard.clock_ms, (command,)))
    if isinstance(result, outcomes.Rejection):
        raise from_outcome(result)


async def store_base_layout(cluster: Cluster) -> None:
    """Store the present placement, before the nodes or their zones change."""
    if (layout := base_layout(cluster)) != cluster.layout:
        await cluster.require(cluster.metadata, PutLayout(layout, ()))


async def all_replicas(cluster: Cluster) -> list[Replicas]:
    """Return the members of every shard. Raises Refused unless this node leads the metadata shard."""
    await cluster.catch_up(cluster.metadata)
    answers = await cluster.query_all(members, [*cluster.shards.values()])
    return [replicas_of(cluster.shards[number], now) for number, now in sorted(answers.items())]


def replicas_of(shard: Shard, now: Members) -> Replicas:
    """Return a shard's members and leader, for a plan."""
    return Replicas(shard.number, shard.leader, frozenset(now.voters), frozenset(now.learners))


def _nodes_to_undo(found: OperationInfo) -> tuple[str, str]:
    """Return the node that cancelling an operation removes and the node that it restores; either may be empty."""
    if found.stage is OperationStage.CANCELLING:
        return found.node_to_remove, found.node_to_add
    if found.kind is OperationKind.REMOVE:
        return "", found.node
    if found.waits_for:
        return "", found.node if found.by == found.node else ""
    return found.node_to_add, found.node if found.by not in ("", found.node) else ""


def _check_lifetime(lifetime_ms: int) -> None:
    check_range(lifetime_ms, TOKEN_LIFETIME_MS_MIN, TOKEN_LIFETIME_MS_MAX, "token_lifetime_ms", zero=True)


def _check_number(number: int) -> None:
    check_present(number, "operation")
    check_range(number, 1, NUMBER_MAX, "operation")
