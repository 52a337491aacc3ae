"""What operators ask of the nodes: adding, removing, replacing, handing over, and what became of it.

Rule 1. Everything is asked of the leader of the metadata shard, which alone knows whether another operation runs.
Rule 2. A dry run goes through the very rules that the real one does, on the state as it is, and throws away what they
would change: so it is refused where the real one would be.
Rule 3. A token's secret is in the one answer and nowhere else.
Rule 4. Whoever is no operator changes nothing (`service/auth/operators.py`), and is not told what a change would do.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterable, Sequence

from tallymq.proto import admin_pb2
from tallymq.raftlog.membership import Refusal
from tallymq.raftlog.node.placement import Wished, wished_members
from tallymq.raftlog.settings import METADATA_SHARD, SHARDS_MAX
from tallymq.service.auth.access import Principal
from tallymq.service.auth.join_identity import Entrance
from tallymq.service.auth.operators import Operators
from tallymq.service.auth.tokens import SECRET_BYTES, Token
from tallymq.service.controllers import plans
from tallymq.service.controllers.placement import places_of
from tallymq.service.controllers.registry import said_nodes_max
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused, clipped, from_outcome
from tallymq.service.core.host import HEALTHY, Shard
from tallymq.service.core.leaderless import Absences, leaderless_text
from tallymq.service.core.validation import (
    LIMIT_DEFAULT,
    LIMIT_MAX,
    TOKEN_LIFETIME_MS_MAX,
    TOKEN_LIFETIME_MS_MIN,
    ZONE_BYTES_MAX,
    check_node_name,
    check_present,
    check_range,
    check_text,
)
from tallymq.service.fronts.grpc.calls import Calls
from tallymq.service.fronts.native import admin_replies as replies
from tallymq.service.fronts.native.admin_replies import TEXT_BYTES_MAX
from tallymq.service.peers.replica_queries import Members, members
from tallymq.txn import machine
from tallymq.txn.model import outcomes
from tallymq.txn.model.answers import OperationInfo
from tallymq.txn.model.commands import (
    BeginAdd,
    BeginRemove,
    BeginReplace,
    CancelOperation,
    Command,
    Entry,
    needs_more_nodes,
)
from tallymq.txn.model.types import NodeStage, OperationKind, OperationStage
from tallymq.txn.queries import lookup

TOKEN_LIFETIME_MS_DEFAULT = 3_600_000
NUMBER_MAX = (1 << 63) - 1
NOBODY_SIGNS = (
    "No machine can join after that: nobody who votes on shard 0 then, and is reached now, has `peer_ca_key`."
)

_NOT_TRANSFERRED = {
    Refusal.NOT_A_VOTER: "NOT_A_VOTER",
    Refusal.NOT_A_MEMBER: "NOT_A_VOTER",
    Refusal.NOT_CAUGHT_UP: "NOT_CAUGHT_UP",
    Refusal.NOT_IN_TIME: "TRANSFER_FAILED",
}


class AdminOperations:
    """The part of the Admin service that is about changing which nodes there are."""

    def __init__(
        self,
        cluster: Cluster,
        entrance: Entrance,
        operators: Operators,
        absences: Absences,
        *,
        is_alone: bool,
        random_bytes: Callable[[int], bytes] = secrets.token_bytes,
    ) -> None:
        """`is_alone`: this node has no peers by its settings, and keeps no registry."""
        self._cluster = cluster
        self._entrance = entrance
        self._operators = operators
        self._absences = absences
        self._is_alone = is_alone
        self._random_bytes = random_bytes

    def add_to(self, calls: Calls) -> None:
        """Add the methods."""
        calls.unary("AddNode", admin_pb2.AddNodeRequest, self.add_node)
        calls.unary("RemoveNode", admin_pb2.RemoveNodeRequest, self.remove_node)
        calls.unary("ReplaceNode", admin_pb2.ReplaceNodeRequest, self.replace_node)
        calls.unary("TransferShard", admin_pb2.TransferShardRequest, self.transfer_shard)
        calls.unary("ListOperations", admin_pb2.ListOperationsRequest, self.list_operations)
        calls.unary("GetOperation", admin_pb2.GetOperationRequest, self.get_operation)
        calls.unary("CancelOperation", admin_pb2.CancelOperationRequest, self.cancel_operation)

    async def add_node(self, request: admin_pb2.AddNodeRequest, principal: Principal) -> admin_pb2.AddNodeReply:
        """Let a new machine join; the token is in this answer only."""
        self._operators.check(principal.name)
        check_node_name(request.node, "node")
        check_text(request.zone, 0, ZONE_BYTES_MAX, "zone")
        _check_lifetime(request.token_lifetime_ms)
        await self._cluster.catch_up(self._cluster.metadata)
        token = self._token(request.node)
        ends_ms = self._token_end_ms(request.token_lifetime_ms)
        most = said_nodes_max(self._cluster, len(self._present()) + 1)
        command = BeginAdd(request.node, request.zone, token.digest, ends_ms, principal.name, most)
        copies = await self._copies()
        self._check_begin(command, copies)
        self._check_signers()
        self._check_known(command)
        steps = self._steps(copies, comes=request.node, zone=request.zone)
        if request.dry_run:
            return admin_pb2.AddNodeReply(steps=steps)
        operation = await self._begin(command)
        return admin_pb2.AddNodeReply(steps=steps, operation=operation, token=token.text)

    async def remove_node(
        self, request: admin_pb2.RemoveNodeRequest, principal: Principal
    ) -> admin_pb2.RemoveNodeReply:
        """Take a node's copies away, unless that would leave a shard without a majority."""
        self._operators.check(principal.name)
        check_node_name(request.node, "node")
        await self._cluster.catch_up(self._cluster.metadata)
        command = BeginRemove(request.node, principal.name)
        copies = await self._copies(goes=request.node)
        self._check_begin(command, copies)
        plans.check_removal(request.node, copies, self._reachable())
        steps = self._steps(copies, goes=request.node)
        if request.dry_run:
            return admin_pb2.RemoveNodeReply(steps=steps)
        return admin_pb2.RemoveNodeReply(steps=steps, operation=await self._begin(command))

    async def replace_node(
        self, request: admin_pb2.ReplaceNodeRequest, principal: Principal
    ) -> admin_pb2.ReplaceNodeReply:
        """Let a new machine take a node's place; the token is in this answer only."""
        self._operators.check(principal.name)
        check_node_name(request.node, "node")
        check_node_name(request.by, "by")
        check_text(request.zone, 0, ZONE_BYTES_MAX, "zone")
        _check_lifetime(request.token_lifetime_ms)
        await self._cluster.catch_up(self._cluster.metadata)
        known = lookup.node(self._cluster.metadata.view, request.node)
        zone = request.zone or (known.zone if known is not None else "")
        token = self._token(request.by)
        ends_ms = self._token_end_ms(request.token_lifetime_ms)
        command = BeginReplace(request.node, request.by, zone, token.digest, ends_ms, principal.name)
        copies = await self._copies(goes=request.node, by=request.by)
        self._check_begin(command, copies)
        plans.check_replacement(request.node, request.by, copies, self._reachable())
        is_given_up = request.node == request.by or request.node not in self._reachable()
        self._check_signers(without=request.node if is_given_up else "")
        steps = self._steps(copies, comes=request.by, goes=request.node, zone=zone)
        if request.dry_run:
            return admin_pb2.ReplaceNodeReply(steps=steps)
        operation = await self._begin(command)
        return admin_pb2.ReplaceNodeReply(steps=steps, operation=operation, token=token.text)

    async def transfer_shard(
        self, request: admin_pb2.TransferShardRequest, principal: Principal
    ) -> admin_pb2.TransferShardReply:
        """Hand the lead of a shard over; this node must lead it."""
        self._operators.check(principal.name)
        check_range(request.shard, 0, SHARDS_MAX - 1, "shard")
        check_node_name(request.node, "node")
        shard = self._cluster.shards.get(request.shard)
        if shard is None:
            raise Refused("UNKNOWN_SHARD", f"shard {request.shard}")
        if not shard.is_leader:
            raise self._cluster.not_leader(shard)
        if request.node not in shard.voters:
            raise Refused("NOT_A_VOTER", f"{request.node} in shard {request.shard}")
        if request.node not in self._reachable():
            raise Refused("NODE_UNREACHABLE", request.node)
        for copy in shard.peer_copies():
            if copy.member == request.node and (copy.lacks_space or copy.has_backlog):
                raise Refused("DISK_FULL" if copy.lacks_space else "NOT_CAUGHT_UP", request.node)
        steps = plans.to_transfer(request.node, _copies_of(shard, members(shard)))
        if steps and not request.dry_run:
            await self._transfer(shard, request.node)
        leader = self._cluster.node if request.dry_run else request.node
        return admin_pb2.TransferShardReply(steps=steps, leader=leader)

    async def list_operations(
        self, request: admin_pb2.ListOperationsRequest, _principal: Principal
    ) -> admin_pb2.ListOperationsReply:
        """Return operations, the newest first."""
        check_range(request.before, 0, NUMBER_MAX, "before")
        check_range(request.limit, 1, LIMIT_MAX, "limit", zero=True)
        await self._cluster.catch_up(self._cluster.metadata)
        view = self._cluster.metadata.view
        found = lookup.operations(view, request.before, request.limit or LIMIT_DEFAULT)
        return admin_pb2.ListOperationsReply(operations=[*map(self._shown, found)])

    async def get_operation(
        self, request: admin_pb2.GetOperationRequest, _principal: Principal
    ) -> admin_pb2.GetOperationReply:
        """Return one operation."""
        _check_number(request.operation)
        await self._cluster.catch_up(self._cluster.metadata)
        return admin_pb2.GetOperationReply(operation=self._operation(request.operation))

    async def cancel_operation(
        self, request: admin_pb2.CancelOperationRequest, principal: Principal
    ) -> admin_pb2.CancelOperationReply:
        """Undo an operation: at once where nobody joined for it and nothing was taken away, else step by step."""
        self._operators.check(principal.name)
        _check_number(request.operation)
        await self._cluster.catch_up(self._cluster.metadata)
        command = CancelOperation(request.operation, principal.name)
        self._try(command)
        steps = self._steps_back(request.operation, await self._copies())
        if not request.dry_run:
            await self._cluster.require(self._cluster.metadata, command)
        return admin_pb2.CancelOperationReply(steps=steps, operation=self._operation(request.operation))

    # Inside

    def _try(self, command: Command) -> None:
        """Refuse what the rules would; changes nothing."""
        shard = self._cluster.metadata
        entry = Entry(shard.last_index + 1, shard.clock_ms, (command,))
        (result,), _ = machine.apply(shard.view, entry)
        if isinstance(result, outcomes.Refusal):
            raise from_outcome(result)

    def _check_begin(self, command: Command, copies: Sequence[plans.Copies]) -> None:
        """Refuse what the rules would, and what cannot be counted yet: nodes that hold copies and are not known."""
        missing = frozenset[str]().union(*(each.nodes for each in copies)) - self._present()
        if self._is_alone and missing == {self._cluster.node}:
            raise Refused("SINGLE_NODE", self._cluster.node)
        if missing:
            raise Refused("REGISTRY_NOT_READY", ", ".join(sorted(missing)))
        self._try(command)

    def _check_signers(self, without: str = "") -> None:
        """Refuse to begin what would end with NO_AUTHORITY: a machine is let in by who votes on the metadata.

        `without`: who cannot sign when the machine comes, for it loses its vote with its copies, or is given up.
        """
        if not self._entrance.certifies:
            return
        voters = [node for node in self._cluster.metadata.voters if node != without]
        if self._can_sign(voters):
            return
        if away := [node for node in voters if node not in self._reachable()]:
            # It may be back in a moment.
            detail = f"{', '.join(away)}; no other that votes on the metadata has `peer_ca_key`"
            raise Refused("NODE_UNREACHABLE", detail)
        raise Refused("NO_AUTHORITY", f"asked were those that vote on the metadata: {', '.join(voters)}")

    def _can_sign(self, nodes: Iterable[str]) -> bool:
        """Return whether one of these can sign a new machine's certificate, as far as this node hears them."""
        own = {self._cluster.node} if self._entrance.can_sign else set()
        return any(node in own or self._cluster.host.admits(node) for node in nodes)

    def _check_known(self, command: BeginAdd) -> None:
        """Refuse what would stop a member of an earlier version: it knows of five nodes at most."""
        if needs_more_nodes(command):
            self._cluster.require_known(self._cluster.metadata, command)

    def _present(self) -> frozenset[str]:
        """Return the nodes that hold copies or are to."""
        nodes = lookup.nodes(self._cluster.metadata.view)
        return frozenset(node.name for node in nodes if node.stage is not NodeStage.REMOVED)

    async def _begin(self, command: Command) -> admin_pb2.Operation:
        begun = await self._cluster.require(self._cluster.metadata, command)
        assert isinstance(begun, outcomes.OperationBegun)
        return self._operation(begun.operation)

    def _operation(self, number: int) -> admin_pb2.Operation:
        view = self._cluster.metadata.view
        found = lookup.operation(view, number)
        if found is None:
            raise Refused("UNKNOWN_OPERATION", str(number))
        return self._shown(found)

    def _shown(self, found: OperationInfo) -> admin_pb2.Operation:
        """Return an operation with what is known of one that runs."""
        reply = replies.operation(found, self._cluster.metadata.view)
        if found.ended_ms == 0:
            reply.wanted_shards.extend(self._wanted_shards(found))
            leaderless = leaderless_text(self._absences, found.unwanted)
            parts = (reply.text, self._held_up(), self._awaited_room(), leaderless)
            reply.text = clipped("; ".join(part for part in parts if part), TEXT_BYTES_MAX)
        return reply

    def _wanted_shards(self, running: OperationInfo) -> list[int]:
        """Return of which shards the node that it wants is to have copies; none where that is all of them."""
        if self._cluster.is_everywhere or not running.wants:
            return []
        wished = self._wished(comes=running.wants, goes=running.unwanted)
        return [number for number, members in sorted(wished.items()) if running.wants in members.nodes]

    def _wished(self, *, comes: str, goes: str, zone: str = "") -> dict[int, Wished]:
        """Return who is to have each shard once one has come, to that zone if it is said, and one gone."""
        places = places_of(lookup.nodes(self._cluster.metadata.view), comes=comes, goes=goes, zone=zone)
        return {number: wished_members(places, number, self._cluster.copies) for number in self._cluster.shards}

    def _held_up(self) -> str:
        """Return which copies of this node do not serve, without which it cannot see an operation done."""
        stopped = [shard for shard in self._cluster.held() if shard.health != HEALTHY]
        if not stopped:
            return ""
        first = stopped[0]
        others = f", and {len(stopped) - 1} more" if len(stopped) > 1 else ""
        return f"held up: {self._cluster.node}'s copy of shard {first.number} does not serve ({first.health}){others}"

    def _awaited_room(self) -> str:
        """Return on whose disks new copies wait for room."""
        full = self._cluster.short_of_room()
        return f"new copies wait for room on the disks of {', '.join(sorted(full))}" if full else ""

    def _steps_back(self, number: int, copies: Sequence[plans.Copies]) -> list[plans.Step]:
        found = lookup.operation(self._cluster.metadata.view, number)
        assert found is not None, "the rules have just let it be cancelled"
        unwanted, wanted = _undone(found)
        steps = self._steps(copies, comes=wanted, goes=unwanted, joins=False)
        full = self._cluster.short_of_room() - {wanted} if unwanted else set()
        for step in steps:
            if step.node in full and step.kind == admin_pb2.PLAN_STEP_KIND_COPY:
                step.text += f" Its disk has no room for that now: {unwanted} stays, and this goes on, until it has."
        return steps

    def _steps(
        self, copies: Sequence[plans.Copies], *, comes: str = "", goes: str = "", zone: str = "", joins: bool = True
    ) -> list[plans.Step]:
        """Return what a node that comes and one that goes bring about. `joins`: who comes has to join first."""
        wished = self._wished(comes=comes, goes=goes, zone=zone)
        joining, emptied = comes if joins else "", comes if comes == goes else ""
        steps = plans.to_reach(copies, wished, joining=joining, emptied=emptied)
        if goes and self._entrance.certifies and not self._can_sign(wished[METADATA_SHARD].voters - {joining}):
            for step in steps:
                if step.node == goes and step.kind == admin_pb2.PLAN_STEP_KIND_TAKE_AWAY:
                    step.text += " " + NOBODY_SIGNS
        return steps

    async def _transfer(self, shard: Shard, node: str) -> None:
        refusal = await shard.transfer(node)
        if refusal is None:
            return
        if refusal is Refusal.NOT_LEADER:
            raise self._cluster.not_leader(shard)
        detail = f"shard {shard.number}: {refusal.value}"
        raise Refused(_NOT_TRANSFERRED.get(refusal, "CHANGE_IN_PROGRESS"), detail)

    async def _copies(self, *, goes: str = "", by: str = "") -> list[plans.Copies]:
        """Return who has copies of the shards; one of which nobody can say it is left out.

        Where a node is to go, perhaps in favour of another, it raises Refused instead: NOT_LEADER where a leader may
        just be being chosen, LAST_COPY or WOULD_LOSE_QUORUM where there is none for long and the node may be needed.
        """
        shards = self._cluster.shards
        leaderless = self._absences.leaderless()
        answers, refused = await self._cluster.query_each(members, [*shards.values()])
        for number in sorted(refused) if goes else ():
            if number not in leaderless:
                raise refused[number]
            if self._absences.may_return(goes):
                raise Refused("LAST_COPY", f"nobody leads shard {number}, of which {goes} may have the last one")
            if goes == by:
                # Of what its former self promised there a machine of the same name would know nothing.
                raise Refused("WOULD_LOSE_QUORUM", f"nobody leads shard {number}: give the new machine another name")
        return [_copies_of(shards[number], now) for number, now in sorted(answers.items())]

    def _reachable(self) -> frozenset[str]:
        return self._cluster.host.connected_peers() | {self._cluster.node}

    def _token(self, node: str) -> Token:
        return Token(node, self._random_bytes(SECRET_BYTES), self._entrance.authority, self._entrance.is_tls)

    def _token_end_ms(self, lifetime_ms: int) -> int:
        return self._cluster.metadata.clock_ms + (lifetime_ms or TOKEN_LIFETIME_MS_DEFAULT)


def _copies_of(shard: Shard, now: Members) -> plans.Copies:
    return plans.Copies(shard.number, shard.leader, frozenset(now.voters), frozenset(now.learners))


def _undone(found: OperationInfo) -> tuple[str, str]:
    """Return the node that goes again, and the one that is to stay after all, where an operation is cancelled."""
    if found.stage is OperationStage.CANCELLING:
        return found.unwanted, found.wants
    if found.kind is OperationKind.REMOVE:
        return "", found.node
    if found.waits_for:
        return "", found.node if found.by == found.node else ""
    return found.wants, found.node if found.by not in ("", found.node) else ""


def _check_lifetime(lifetime_ms: int) -> None:
    check_range(lifetime_ms, TOKEN_LIFETIME_MS_MIN, TOKEN_LIFETIME_MS_MAX, "token_lifetime_ms", zero=True)


def _check_number(number: int) -> None:
    check_present(number, "operation")
    check_range(number, 1, NUMBER_MAX, "operation")
