"""The methods of `tally.admin` that change the cluster's nodes and shards, and what they return."""

import time
from collections.abc import Callable, Mapping
from dataclasses import field
from datetime import datetime
from typing import Literal

from google.protobuf.message import Message as Protobuf

from tallymq._shared.cluster.joining import join_command
from tallymq._shared.cluster.progress import UNENDED, Speed, line_of, progress_of
from tallymq._transport.attempts import ACTS_AGAIN, forbid_repeat
from tallymq.admin._calls import Caller, built, check_count, operation, optional_ms
from tallymq.admin._reading import read, read_all, result
from tallymq.admin.cluster import NodeStatus
from tallymq.exceptions import ConfigurationError, TallyError
from tallymq.proto import admin_pb2 as pb
from tallymq.types import Duration

POLL_S = 1.0
PATIENCE_S = 60.0
"""Stop waiting for an operation when no node has answered for this long."""


@result
class PlanStep:
    """A step of a change. Each shard runs its steps in order, independently of the others.

    Attributes:
        kind: A machine joins, shards add a learner, promote it to a voter, transfer their leadership, or remove a
            replica.
        node: The node whose replicas it affects.
        shards: The shards that it affects.
        text: The step in a sentence.

    Example:
        for step in tally.admin.drain_node("node-2", dry_run=True):
            print(step.text)
    """

    kind: Literal["join", "copy", "count", "hand_over", "take_away", "unknown"]
    node: str
    shards: tuple[int, ...]
    text: str


@result
class ZoneChange:
    """The effect of new zones.

    Attributes:
        steps: The moves of replicas that are left.
        warnings: What is still at risk afterwards.

    Example:
        print(tally.admin.set_zones({"node-4": "room-2"}, dry_run=True).warnings)
    """

    steps: tuple[PlanStep, ...]
    warnings: tuple[str, ...]


@result
class NodeOperation:
    """A change of membership. The cluster completes it by itself, also if the caller goes away.

    Attributes:
        operation: Its number.
        kind: What it does.
        node: The node that is added, removed or replaced.
        by: The new node of a replacement.
        principal: Who began it.
        begun_time: When it began.
        stage: It has "failed" if its token expired.
        ended_time: When it ended.
        text: Its outcome or, while it runs, what blocks it.
        wants: The node that must have its replicas before it ends.
        unwanted: The node that must have none before it ends.
        waits_for: The node that has yet to redeem its join token.
        token_end_time: When that token expires.

    Example:
        for operation in tally.admin.list_operations():
            print(operation.kind, operation.node, operation.stage)
    """

    operation: int
    kind: Literal["add", "remove", "replace", "unknown"]
    node: str
    by: str | None
    principal: str | None
    begun_time: datetime | None
    stage: Literal["running", "done", "cancelled", "failed", "cancelling", "unknown"]
    ended_time: datetime | None
    text: str | None
    wants: str | None
    unwanted: str | None
    waits_for: str | None
    token_end_time: datetime | None

    @property
    def has_ended(self) -> bool:
        """Whether nothing is left to do or to undo."""
        return self.stage not in ("running", "cancelling")


@result
class NodeChange:
    """The plan of a change of membership, and its operation.

    Attributes:
        operation: None after a dry run of a new operation.
        token: The new machine's join token. It is returned only this once.
        join_command: What to run on that machine. It reads the token from its input.
        steps: The plan.

    Example:
        change = tally.admin.add_node("node-4")
        print(change.join_command)
    """

    operation: NodeOperation | None
    token: str | None = field(default=None, repr=False)
    join_command: str | None = None
    steps: tuple[PlanStep, ...]


@result
class ShardTransfer:
    """A transfer of leadership.

    Attributes:
        leader: The shard's leader after the call.
        steps: The plan; empty if the node was the leader already.

    Example:
        transfer = tally.admin.transfer_shard(0, "node-2")
        print(transfer.leader)
    """

    leader: str | None
    steps: tuple[PlanStep, ...]


@result
class ClusterSize:
    """The size of the cluster.

    Attributes:
        shard_count: Its shards.
        replication_factor: The replicas of each shard but shard 0.
        steps: The moves of replicas that are still to be made.

    Example:
        size = tally.admin.resize_cluster(shard_count=12, dry_run=True)
        print(size.steps)
    """

    shard_count: int
    replication_factor: int
    steps: tuple[PlanStep, ...]


@result
class Admission:
    """What a new machine starts with.

    Attributes:
        cluster: The cluster's name.
        node: The node's name, as in its token.
        certificate: Its certificate in PEM, if the cluster uses them.
        authority: The cluster's CA in PEM, if it has one.
        client_authority: The CAs for verifying clients, if those need a certificate.
        shard_count: The cluster's shards.
        nodes: The peers to connect to.
        settings: The settings that must be the same on every node.
        epoch: When the cluster was last restored or recovered, in Unix milliseconds; 0 if it never was.

    Example:
        admission = tally.admin.redeem_join_token(token, certificate_request=pem, **facts)
        print(admission.cluster, admission.node)
    """

    cluster: str
    node: str
    certificate: str | None
    authority: str | None
    client_authority: str | None
    shard_count: int
    nodes: tuple[NodeStatus, ...]
    settings: dict[str, str]
    epoch: int


class MembershipOperations(Caller):
    """The part of `Operations` that changes nodes and shards."""

    @operation
    async def add_node(
        self,
        name: str,
        *,
        zone: str | None = None,
        token_lifetime: Duration | None = None,
        dry_run: bool = False,
        timeout_s: float | None = None,
    ) -> NodeChange:
        """Begin to add a new machine. Nothing else changes until it joins with the token.

        Args:
            name: The new node.
            zone: Its failure domain.
            token_lifetime: How long the token is valid, 1 s to 7 days. By default an hour.
            dry_run: Only return the plan.
            timeout_s: Overrides the client's timeout.

        Returns:
            The operation, with the token and the command for the new machine.

        Raises:
            NodeExists: The name is taken.
            NoAuthority: No node that answers can sign its certificate.
            OperationInProgress: Another operation has not ended.

        Example:
            change = tally.admin.add_node("node-4", zone="room-2")
        """
        lifetime_ms = optional_ms("token_lifetime", token_lifetime)
        request = built(pb.AddNodeRequest, node=name, zone=zone, token_lifetime_ms=lifetime_ms, dry_run=dry_run)
        return await self._admit(request, pb.AddNodeReply, timeout_s)

    @operation
    async def replace_node(
        self,
        old: str,
        new: str,
        *,
        zone: str | None = None,
        token_lifetime: Duration | None = None,
        dry_run: bool = False,
        timeout_s: float | None = None,
    ) -> NodeChange:
        """Begin to replace a node with a new machine. The old node keeps its replicas until the new one has joined.

        Args:
            old: The node to remove.
            new: The new node. For a node that lost its disk, give its own name; its replicas are then removed at once.
            zone: The new node's failure domain. By default that of the old one.
            token_lifetime: How long the token is valid, 1 s to 7 days. By default an hour.
            dry_run: Only return the plan.
            timeout_s: Overrides the client's timeout.

        Returns:
            The operation, with the token and the command for the new machine.

        Raises:
            UnknownNode: There is no node `old`.
            NoAuthority: No node that answers can sign a certificate.
            OperationInProgress: Another operation has not ended.

        Example:
            change = tally.admin.replace_node("node-2", "node-4")
        """
        lifetime_ms = optional_ms("token_lifetime", token_lifetime)
        request = built(
            pb.ReplaceNodeRequest, node=old, by=new, zone=zone, token_lifetime_ms=lifetime_ms, dry_run=dry_run
        )
        return await self._admit(request, pb.ReplaceNodeReply, timeout_s)

    @operation
    async def remove_node(self, name: str, *, dry_run: bool = False, timeout_s: float | None = None) -> NodeChange:
        """Begin to remove a node and its replicas. Stop it once the operation is done.

        Args:
            name: The node.
            dry_run: Only return the plan.
            timeout_s: Overrides the client's timeout.

        Returns:
            The operation.

        Raises:
            UnknownNode: There is no such node.
            WouldLoseQuorum: A shard would lose its quorum.
            OperationInProgress: Another operation has not ended.

        Example:
            change = tally.admin.remove_node("node-4")
        """
        reply = await self._call(built(pb.RemoveNodeRequest, node=name, dry_run=dry_run), pb.RemoveNodeReply, timeout_s)
        return read(NodeChange, reply, token=None, join_command=None)

    @operation
    async def list_operations(
        self, *, limit: int = 100, before: int | None = None, timeout_s: float | None = None
    ) -> list[NodeOperation]:
        """List the changes of membership.

        Args:
            limit: How many at most, 1 to 1,000.
            before: Only those that began before the operation of this number.
            timeout_s: Overrides the client's timeout.

        Returns:
            The operations, newest first.

        Example:
            running = [each for each in tally.admin.list_operations() if not each.has_ended]
        """
        check_count("limit", limit, 1, 1_000)
        request = built(pb.ListOperationsRequest, limit=limit, before=before)
        reply = await self._call(request, pb.ListOperationsReply, timeout_s)
        return read_all(NodeOperation, reply.operations)

    @operation
    async def describe_operation(self, number: int, *, timeout_s: float | None = None) -> NodeOperation:
        """Describe a change of membership.

        Args:
            number: The operation.
            timeout_s: Overrides the client's timeout.

        Returns:
            The operation.

        Raises:
            UnknownOperation: There is no such operation.

        Example:
            print(tally.admin.describe_operation(4711).stage)
        """
        reply = await self._call(built(pb.GetOperationRequest, operation=number), pb.GetOperationReply, timeout_s)
        return read(NodeOperation, reply.operation)

    @operation
    async def wait_for_operation(
        self, number: int, *, progress: Callable[[str], object] | None = None, timeout_s: float | None = None
    ) -> NodeOperation:
        """Wait until a change of membership has ended, however long that takes. It goes on if the waiting stops.

        Args:
            number: The operation.
            progress: Gets a line for people whenever it changes. It must not block.
            timeout_s: Overrides the client's timeout, for each query.

        Returns:
            The operation. Its `stage` says how it ended.

        Raises:
            UnknownOperation: There is no such operation.
            Unavailable: No node has answered for a minute.

        Example:
            assert tally.admin.wait_for_operation(4711, progress=print).stage == "done"
        """
        request = built(pb.GetOperationRequest, operation=number)
        speed, said, answered_s = Speed(time.monotonic()), "", time.monotonic()
        while True:
            try:
                found = (await self._call(request, pb.GetOperationReply, timeout_s)).operation
                if found.stage not in UNENDED:
                    return read(NodeOperation, found)
                reached = progress_of(found, await self._survey(timeout_s))
                answered_s = time.monotonic()
                line = line_of(found, reached, speed.left_s(reached.share, answered_s))
            except TallyError as error:
                if not error.retryable or time.monotonic() - answered_s >= PATIENCE_S:
                    raise
                line = "No node reports its progress; retrying."
            if progress is not None and line != said:
                progress(said := line)
            await self._pause(POLL_S)

    @operation
    async def cancel_operation(
        self, number: int, *, dry_run: bool = False, timeout_s: float | None = None
    ) -> NodeChange:
        """Undo a change of membership: a node that has joined is removed again, and one that was to leave stays.

        Args:
            number: The operation.
            dry_run: Only return the plan.
            timeout_s: Overrides the client's timeout.

        Returns:
            The operation, and the plan for undoing it.

        Raises:
            UnknownOperation: There is no such operation.
            OperationEnded: It is too late.

        Example:
            tally.admin.cancel_operation(4711)
        """
        request = built(pb.CancelOperationRequest, operation=number, dry_run=dry_run)
        reply = await self._call(request, pb.CancelOperationReply, timeout_s)
        return read(NodeChange, reply, token=None, join_command=None)

    @operation
    async def set_zones(
        self, zones: Mapping[str, str], *, dry_run: bool = False, timeout_s: float | None = None
    ) -> ZoneChange:
        """Set the zones of nodes. The cluster then moves replicas to match. Safe to repeat.

        Args:
            zones: The zones by node; "" is none. Give all changes in one call, so that no replica moves twice.
            dry_run: Only return the plan.
            timeout_s: Overrides the client's timeout.

        Returns:
            The plan. `resize_cluster(dry_run=True)` shows what is left of it.

        Raises:
            TallyError: A node is no member, a node operation is running, or the settings still decide a zone.

        Example:
            tally.admin.set_zones({"node-4": "room-2"})
        """
        if not isinstance(zones, Mapping):
            raise ConfigurationError('zones must map nodes to zones, as in {"node-4": "room-2"}.')
        pairs = [built(pb.NodeZone, node=node, zone=zone) for node, zone in zones.items()]
        request = built(pb.SetZonesRequest, zones=pairs, dry_run=dry_run)
        return read(ZoneChange, await self._call(request, pb.SetZonesReply, timeout_s))

    @operation
    async def finish_upgrade(self, *, dry_run: bool = False, timeout_s: float | None = None) -> list[str]:
        """Finish an upgrade that the setting `hold_upgrades` holds. Safe to repeat, but it cannot be undone.

        All shards move to the newest formats within seconds. Earlier versions cannot open those.

        Args:
            dry_run: Only return the features.
            timeout_s: Overrides the client's timeout.

        Returns:
            The features that waited; none if no upgrade was unfinished.

        Raises:
            TallyError: A node is down or runs an earlier version (UPGRADE_UNFINISHED). Nothing was changed.

        Example:
            print(tally.admin.finish_upgrade(dry_run=True))
        """
        request = built(pb.FinishUpgradeRequest, dry_run=dry_run)
        return list((await self._call(request, pb.FinishUpgradeReply, timeout_s)).features)

    @operation
    async def drain_node(self, name: str, *, dry_run: bool = False, timeout_s: float | None = None) -> list[PlanStep]:
        """Prepare a node for maintenance: it keeps its replicas but leads nothing, also after a restart.

        Args:
            name: The node.
            dry_run: Only return the plan.
            timeout_s: Overrides the client's timeout.

        Returns:
            The steps, once the node leads nothing.

        Raises:
            UnknownNode: There is no such node.
            WouldLoseQuorum: Stopping it would leave a shard without a quorum.

        Example:
            tally.admin.drain_node("node-2")
        """
        reply = await self._call(built(pb.DrainNodeRequest, node=name, dry_run=dry_run), pb.DrainNodeReply, timeout_s)
        return read_all(PlanStep, reply.steps)

    @operation
    async def undrain_node(self, name: str, *, timeout_s: float | None = None) -> None:
        """Let a drained node lead shards again.

        Args:
            name: The node.
            timeout_s: Overrides the client's timeout.

        Raises:
            UnknownNode: There is no such node.

        Example:
            tally.admin.undrain_node("node-2")
        """
        await self._call(built(pb.UndrainNodeRequest, node=name), pb.UndrainNodeReply, timeout_s)

    @operation
    async def transfer_shard(
        self, shard: int, node: str, *, dry_run: bool = False, timeout_s: float | None = None
    ) -> ShardTransfer:
        """Transfer the leadership of a shard. Unlike an election after a crash, this causes no timeouts.

        Args:
            shard: The shard.
            node: The new leader: a voter that is up to date.
            dry_run: Only return the plan.
            timeout_s: Overrides the client's timeout.

        Returns:
            The leader after the call, and the plan.

        Raises:
            UnknownShard: There is no such shard.

        Example:
            tally.admin.transfer_shard(0, "node-2")
        """
        request = built(pb.TransferShardRequest, shard=shard, node=node, dry_run=dry_run)
        return read(ShardTransfer, await self._call(request, pb.TransferShardReply, timeout_s))

    @operation
    async def sync_shard_time(self, shard: int, *, timeout_s: float | None = None) -> int:
        """Set a shard's time to that of most of its replicas' clocks. Make sure that those are right first.

        Args:
            shard: The shard.
            timeout_s: Overrides the client's timeout.

        Returns:
            The step in milliseconds; negative if the time was set back.

        Raises:
            UnknownShard: There is no such shard.
            Refused: The nodes' clocks are over a minute away from this machine's clock. Nothing was changed.

        Example:
            tally.admin.sync_shard_time(0)
        """
        request = built(pb.SyncShardTimeRequest, shard=shard, caller_time_ms=time.time_ns() // 1_000_000)
        reply = await self._call(request, pb.SyncShardTimeReply, timeout_s)
        return reply.behind_ms - reply.ahead_ms

    @operation
    async def resize_cluster(
        self,
        *,
        shard_count: int | None = None,
        replication_factor: int | None = None,
        dry_run: bool = False,
        timeout_s: float | None = None,
    ) -> ClusterSize:
        """Add shards or change the replication factor. It is safe to repeat. A bare dry run returns the present size.

        Args:
            shard_count: The shards afterwards, at most 256 more than now. Shards cannot be removed.
            replication_factor: The replicas of each shard but shard 0, 3 to 5.
            dry_run: Only return the plan.
            timeout_s: Overrides the client's timeout.

        Returns:
            The new size, and the moves that the cluster now makes by itself.

        Example:
            tally.admin.resize_cluster(shard_count=12)
        """
        request = built(
            pb.ResizeClusterRequest, shard_count=shard_count, replication_factor=replication_factor, dry_run=dry_run
        )
        return read(ClusterSize, await self._call(request, pb.ResizeClusterReply, timeout_s))

    @operation
    async def get_authority(self, *, timeout_s: float | None = None) -> str | None:
        """Fetch the certificate of the cluster's CA, which signs the certificates of its nodes.

        Args:
            timeout_s: Overrides the client's timeout.

        Returns:
            PEM text, with several certificates during a rotation; None if the cluster has no CA.

        Example:
            print(tally.admin.get_authority())
        """
        return (await self._call(pb.GetAuthorityRequest(), pb.GetAuthorityReply, timeout_s)).authority or None

    @operation
    async def redeem_join_token(
        self,
        token: str,
        *,
        certificate_request: str,
        client_address: str,
        peer_address: str,
        version: str,
        format_versions: tuple[int, int],
        machine_version: int,
        timeout_s: float | None = None,
    ) -> Admission:
        """Admit a new machine, as `tallymqd --join` does. It is for tools that set up a node's files themselves.

        Args:
            token: From `add_node` or `replace_node`. It is sent only over TLS or loopback.
            certificate_request: A signing request in PEM, for a key that was generated on the new machine.
            client_address: Where clients will connect.
            peer_address: Where other nodes will connect.
            version: The node's software version.
            format_versions: The oldest and the newest version of the disk and peer formats that it supports.
            machine_version: The newest version of the state machine that it supports.
            timeout_s: Overrides the client's timeout.

        Returns:
            The node's certificate and settings.

        Raises:
            TokenUnknown: The cluster did not issue the token.
            TokenExpired: It is no longer valid.
            TokenUsed: Another machine has redeemed it.

        Example:
            admission = tally.admin.redeem_join_token(change.token, certificate_request=pem, **facts)
        """
        request = built(
            pb.JoinRequest,
            token=token,
            certificate_request=certificate_request,
            client_address=client_address,
            peer_address=peer_address,
            version=version,
            format_version=min(format_versions),
            format_version_max=max(format_versions),
            machine_version=machine_version,
        )
        reply = await self._call_with_secret(token, request, pb.JoinReply, timeout_s)
        return read(Admission, reply, settings={each.name: each.value for each in reply.settings})

    async def _admit(
        self, request: pb.AddNodeRequest | pb.ReplaceNodeRequest, reply_type: type[Protobuf], timeout_s: float | None
    ) -> NodeChange:
        command = join_command(await self._survey(timeout_s))
        try:
            reply = await self._call(request, reply_type, timeout_s)
        except TallyError as error:
            if not request.dry_run:
                forbid_repeat(error, ACTS_AGAIN)
            raise
        return read(NodeChange, reply, join_command=None if request.dry_run else command)
