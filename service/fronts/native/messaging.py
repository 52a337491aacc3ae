"""The Messaging service of proto/messaging.proto: its methods, each a few lines over the module that does the work."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from google.protobuf.message import Message

from tallymq.proto import frames_pb2, messaging_pb2
from tallymq.service.auth.access import Principal
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.consumers import Consumers
from tallymq.service.core.consume.leases import Leases
from tallymq.service.core.errors import Refused
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.produce.frames import Frames, Pending
from tallymq.service.core.produce.metadata_wait import Unheard
from tallymq.service.core.transactions.checks import Checks
from tallymq.service.core.validation import check_items, check_name
from tallymq.service.fronts.grpc.calls import Calls, Context, GenericHandler
from tallymq.service.fronts.grpc.fields import RECEIVE_BYTES_MAX, WAITING_REQUEST_BYTES_MAX, singles_of_frame
from tallymq.service.fronts.native.produce import ProduceStream
from tallymq.service.observability.metrics import Metrics

SERVICE = "tallymq.v1.Messaging"
ROUTE_TOPICS_MAX = 256


@dataclass(frozen=True)
class Messaging:
    """Everything the Messaging service is made of."""

    cluster: Cluster
    frames: Frames
    leases: Leases
    consumers: Consumers
    checks: Checks
    metrics: Metrics
    draining: Draining
    produce_frames_max: int
    produce_bytes_max: int
    sessions_max: int
    subscriptions_max: int
    unheard: Unheard = field(default_factory=Unheard)

    def handler(self) -> GenericHandler:
        """Return the methods for a gRPC server."""
        concurrent_calls_max = dict.fromkeys(("Produce", "Session"), self.sessions_max)
        concurrent_calls_max |= dict.fromkeys(("Subscribe", "Fetch"), self.subscriptions_max)
        calls = Calls(SERVICE, self.cluster.name, self.metrics, self.draining, concurrent_calls_max)
        calls.unary("Publish", frames_pb2.PublishRequest, self.publish, singles_of_frame, RECEIVE_BYTES_MAX)
        calls.unary("Prepare", frames_pb2.PrepareRequest, self.prepare, singles_of_frame, RECEIVE_BYTES_MAX)
        calls.unary("Commit", messaging_pb2.CommitRequest, self.commit)
        calls.unary("RollBack", messaging_pb2.RollBackRequest, self.roll_back)
        calls.stream("Produce", self.produce)
        calls.stream("Session", self.checks.session)
        calls.stream("Subscribe", self.consumers.subscribe)
        calls.unary("Fetch", messaging_pb2.FetchRequest, self.consumers.fetch, bytes_max=WAITING_REQUEST_BYTES_MAX)
        calls.unary("Acknowledge", messaging_pb2.AcknowledgeRequest, self.leases.acknowledge)
        calls.unary("NegativeAcknowledge", messaging_pb2.NegativeAcknowledgeRequest, self.leases.negative_acknowledge)
        calls.unary("Extend", messaging_pb2.ExtendRequest, self.leases.extend)
        calls.unary("Release", messaging_pb2.ReleaseRequest, self.leases.release)
        calls.unary("JoinGroup", messaging_pb2.JoinGroupRequest, self.consumers.join_group)
        calls.unary("Route", messaging_pb2.RouteRequest, self.route)
        return calls.handler()

    async def publish(self, request: frames_pb2.PublishRequest, principal: Principal) -> Message:
        """Store messages that are visible at once."""
        await self._wait(request)
        return await self.frames.outcome(self.frames.publish(request, principal.name))

    async def prepare(self, request: frames_pb2.PrepareRequest, principal: Principal) -> Message:
        """Store half messages."""
        await self._wait(request)
        return await self.frames.outcome(self.frames.prepare(request, principal.name))

    async def _wait(self, request: frames_pb2.PublishRequest | frames_pb2.PrepareRequest) -> None:
        """Wait for topics that this node has yet to hear of, and for the frame's turn."""
        await self.unheard.wait(self.frames, request)
        await self.frames.pace.wait(sum([len(batch.records) for batch in request.batches]))

    async def commit(self, request: messaging_pb2.CommitRequest, principal: Principal) -> Message:
        """Commit half messages."""
        return await self._decide(request.producer_group, request.handles, True, principal)

    async def roll_back(self, request: messaging_pb2.RollBackRequest, principal: Principal) -> Message:
        """Roll half messages back."""
        return await self._decide(request.producer_group, request.handles, False, principal)

    async def produce(self, context: Context, principal: Principal) -> None:
        """Serve one stream of frames."""
        stream = ProduceStream(
            self.frames,
            self.unheard,
            self.metrics,
            self.draining,
            principal.name,
            frames_max=self.produce_frames_max,
            bytes_max=self.produce_bytes_max,
        )
        await stream.run(context)

    async def route(self, request: messaging_pb2.RouteRequest, _principal: Principal) -> messaging_pb2.RouteReply:
        """Tell where topics, shards and nodes are."""
        if self.cluster.host.is_removed:
            # It hears no more who comes and who leads: clients are to ask another node, and not to stay with this one.
            raise Refused("NOT_LEADER", f"{self.cluster.node} was removed from its cluster")
        check_items(len(request.topics), 0, ROUTE_TOPICS_MAX, "topics")
        for name in request.topics:
            check_name(name, "topics")
        names = list(dict.fromkeys(request.topics))
        await self._look_again_for([name for name in names if self.cluster.find_topic(name) is None])
        found = [self.cluster.find_topic(name) for name in names]
        shards = self.cluster.shards.values()
        return messaging_pb2.RouteReply(
            cluster=self.cluster.name,
            nodes=[
                messaging_pb2.RouteNode(node=node.node, client_address=node.client_address)
                for node in self.cluster.nodes
            ],
            shards=[
                messaging_pb2.RouteShard(shard=shard.number, leader=shard.leader, term=shard.term) for shard in shards
            ],
            topics=[
                messaging_pb2.RouteTopic(
                    topic=topic.name, queue_shards=topic.queue_shards, ordered_by_key=topic.ordered_by_key
                )
                for topic in found
                if topic is not None and not topic.deleting
            ],
            time_ms=(self.cluster.led() or [self.cluster.metadata])[0].clock_ms,
        )

    async def _look_again_for(self, unknown: Sequence[str]) -> None:
        """Do not say of a topic that it does not exist before this node can know. Raises Refused.

        A node that was started again has forgotten what was not flushed, until it hears how far it may apply.
        """
        metadata = self.cluster.metadata
        if not unknown:
            return
        if metadata.is_leader:
            await self.cluster.catch_up(metadata)
        elif not metadata.leader:
            raise self.cluster.not_leader(metadata)
        else:
            await self.cluster.wait_for_topic(unknown[0])
            if not metadata.is_following and any(self.cluster.may_be_behind(name) for name in unknown):
                # Its copy is still on its way.
                raise Refused("METADATA_BEHIND", unknown[0])

    async def _decide(
        self, group: str, handles: Sequence[messaging_pb2.Handle], commit: bool, principal: Principal
    ) -> Message:
        pending: Pending = self.frames.decide_handles(group, handles, commit, principal.name)
        return await self.frames.outcome(pending)
