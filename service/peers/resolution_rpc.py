"""The resolve and inquire RPCs between the leaders of two shards, which may be on the same node.

Resolve decides participants of cross-shard transactions, and inquire asks coordinators for their decisions. Both are
idempotent. A lost RPC is sent again, because the sender's shard keeps the pending work in its state.
"""

from collections.abc import Sequence
from random import Random

import structlog

from tallymq.proto import relay_pb2
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.transactions.cross_shard import PARTS_MAX
from tallymq.service.core.transactions.resolution_codec import (
    ResolutionRequest,
    is_refused,
    is_valid,
    is_valid_reply,
    outcomes_of,
    parts_in,
    request_message,
    request_of,
)
from tallymq.service.observability.metrics import Metrics
from tallymq.service.peers.rpc import PeerRpc
from tallymq.txn.model.commands import Resolution, Resolve
from tallymq.txn.model.outcomes import Answers, Rejection, Resolved
from tallymq.txn.queries.apply_cost import resolutions_in_chunks

ASKED_MAX = 64
"""RPCs in flight to one node. Each costs an entry there, and concurrent ones share a group commit."""

log = structlog.get_logger("tallymq.service.peers.resolution_rpc")


class ResolutionRpc:
    """The client and the server side of these RPCs on one node."""

    def __init__(self, cluster: Cluster, random: Random, metrics: Metrics) -> None:
        self._cluster = cluster
        self._metrics = metrics
        self._calls = PeerRpc[relay_pb2.ResolutionReply](
            random, lambda error: log.error("resolution RPC failed", exc_info=error), ASKED_MAX
        )

    def close(self) -> None:
        """Cancel everything in flight."""
        self._calls.close()

    def peer_disconnected(self, node: str) -> None:
        """Fail the RPCs in flight to a peer. Their outcome is unknown."""
        self._calls.gone(node)

    async def run(self, number: int, request: ResolutionRequest) -> list[int] | None:
        """Send a request to a shard's leader. Return one outcome per part, or None if the outcome is unknown."""
        shard = self._cluster.shards.get(number)
        if shard is None:
            return None
        if shard.is_leader:
            return await self._execute(shard, request)
        leader = shard.leader
        if not leader or leader == self._cluster.node:
            return None

        def send(asked: int) -> bool:
            if shard.leader != leader:
                # The leader changed while this request was queued. The retry goes to the new one.
                return False
            message = relay_pb2.Relay(resolution_request=request_message(asked, number, request))
            return self._cluster.host.send_to_service(leader, message.SerializeToString())

        report = await self._calls.ask(leader, send, number)
        if report is None:
            return None
        outcomes = list(report.outcomes)
        # An invalid reply counts as a failure, so the request is retried.
        return outcomes if is_valid_reply(request, outcomes) else None

    async def _execute(self, shard: Shard, request: ResolutionRequest) -> list[int] | None:
        """Execute a request on a shard that is led here. Return None if it may not have been applied."""
        if not shard.is_leader:
            return None
        try:
            if isinstance(request, Resolve):
                return outcomes_of(await self.resolve(shard, request.resolutions))
            result = await self._cluster.require(shard, request)
        except Refused as refused:
            log.info("resolution RPC was not applied", shard=shard.number, error=refused.name)
            return None
        return outcomes_of(result) if isinstance(result, Answers) else None

    async def resolve(self, shard: Shard, resolutions: Sequence[Resolution]) -> Resolved:
        """Apply coordinators' decisions to participants on a shard that is led here. Raises Refused."""
        results: list[Rejection | None] = []
        for chunk in resolutions_in_chunks(shard.view, resolutions):
            resolved = await self._cluster.require(shard, Resolve(chunk))
            assert isinstance(resolved, Resolved), "the result type of Resolve"
            results += resolved.results
        refused = [rejection.value for rejection in results if rejection is not None and is_refused(rejection)]
        if refused:
            # A producer is faulty, or a recovery lost the participant. Log one line, however many there are.
            self._metrics.resolutions_refused.inc(len(refused))
            text = "a participant rejected its coordinator's decision"
            log.error(text, shard=shard.number, error=refused[0], participants=len(refused))
        return Resolved(tuple(results))

    # Messages from peers

    def on_request(self, node: str, message: relay_pb2.ResolutionRequest) -> None:
        """Execute a peer's request. Reply even if it fails, because the peer's other requests wait for the slot."""
        shard = self._cluster.shards.get(message.shard)
        if shard is None or not 0 < parts_in(message) <= PARTS_MAX:
            return
        self._calls.handle_request(lambda: self._report(node, message.request_id, shard, request_of(message)))

    async def _report(self, node: str, number: int, shard: Shard, request: ResolutionRequest) -> None:
        report = relay_pb2.ResolutionReply(request_id=number, shard=shard.number)
        if is_valid(request, shard.number):
            report.outcomes.extend(await self._execute(shard, request) or ())
        else:
            log.warning("invalid resolution RPC from a peer", peer=node, shard=shard.number)
        self._cluster.host.send_to_service(node, relay_pb2.Relay(resolution_reply=report).SerializeToString())

    def on_reply(self, node: str, report: relay_pb2.ResolutionReply) -> None:
        """Complete an RPC in flight. A report is ignored unless it comes from the node that was called."""
        self._calls.answered(node, report.request_id, report, report.shard)
