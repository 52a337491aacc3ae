"""Produce and consume on the shards that this node leads."""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager, asynccontextmanager, contextmanager
from functools import partial

from tallymq.proto.broker_logic.model import Accepted, ConsumerOptions, Frame, HalfFrame, SessionOptions
from tallymq.service.core.access.authorizer import Authorizer, Principal
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.consumers import Consumers, check_subscription
from tallymq.service.core.consume.dead_letter_reads import DeadLetterReads
from tallymq.service.core.consume.filter_holds import FilterHolds
from tallymq.service.core.consume.handler_watches import HandlerWatches
from tallymq.service.core.consume.leases import Leases
from tallymq.service.core.consume.queue_reads import QueueReads
from tallymq.service.core.consume.sink import Sink
from tallymq.service.core.consume.subscription import Subscription
from tallymq.service.core.dispatch import Dispatcher
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.joiner import Joiner
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.messaging import Messaging
from tallymq.service.core.operations import permissions
from tallymq.service.core.produce.frames import Decisions, Frames
from tallymq.service.core.produce.pending import Submitted
from tallymq.service.core.shares.pools import Pools
from tallymq.service.core.transactions.checks import Checks
from tallymq.service.core.transactions.sessions import Session
from tallymq.service.observability.metrics import Metrics
from tallymq.txn.model.outcomes import DecisionOutcome, HalfBatchStored, StoredBatch


class Broker:
    """The operations of one node, its streams, and the fast path for frames.

    Streams and the fast path are never forwarded, so `operations.table` does not list them. They need the permissions
    of the operations that they stand for. Every call raises `Refused` if it fails. A front wraps each request in
    `draining.call()`, and reports any other exception through `errors.from_exception`.
    """

    def __init__(
        self,
        *,
        cluster: Cluster,
        authorizer: Authorizer,
        dispatcher: Dispatcher,
        frames: Frames,
        checks: Checks,
        consumers: Consumers,
        leases: Leases,
        filter_holds: FilterHolds,
        handler_watches: HandlerWatches,
        pools: Pools,
        metrics: Metrics,
        draining: Draining,
    ) -> None:
        self._handlers = dispatcher.add(Messaging(cluster, authorizer, frames, consumers, filter_holds, pools))
        for handlers in (leases, QueueReads(cluster, consumers.watches), DeadLetterReads(cluster, authorizer, pools)):
            dispatcher.add(handlers)
        self.node = cluster.node
        self.cluster_name = cluster.name
        self.is_removed: Callable[[], bool] = lambda: cluster.host.is_removed
        """Tells whether this node has been removed from its cluster."""
        self.dispatcher = dispatcher
        self.handler_watches = handler_watches
        self.metrics = metrics
        self.draining = draining
        self.pace = self._handlers.pace
        """Limits the frame bytes handled per loop iteration. Await it before decoding a frame for `submit_*`."""
        call = self.call = dispatcher.call
        self.route = call.bind(Messaging.route)
        self.connection_quotas = call.bind(Messaging.connection_quotas)
        self.publish = call.bind(Messaging.publish)
        self.prepare = call.bind(Messaging.prepare)
        self.decide = call.bind(Messaging.decide)
        self.decide_batches = call.bind(Messaging.decide_batches)
        self.check_producer = call.bind(Messaging.check_producer)
        self.fetch = call.bind(Messaging.fetch)
        self.join_group = call.bind(Messaging.join_group)
        self.acknowledge = call.bind(Leases.acknowledge)
        self.negative_acknowledge = call.bind(Leases.negative_acknowledge)
        self.extend = call.bind(Leases.extend)
        self.release = call.bind(Leases.release)
        self.postpone = call.bind(Leases.postpone)
        self._authorizer = authorizer
        self._joiner = Joiner(authorizer, frames, self._handlers.metadata_wait)
        self._checks = checks
        self._consumers = consumers

    # Produce without a task per frame, for pipelined streams

    def submit_publish(
        self, principal: Principal, frame: Frame, stream: object = None
    ) -> Submitted[Accepted[StoredBatch]] | None:
        """Propose messages. Returns None if the frame must wait or has a request id: call `publish` then.

        With a `stream`, the frame may be joined with those of other streams. The frames of a stream keep their order.
        """
        return self._joiner.submit_frame(principal, frame, stream)

    def submit_prepare(
        self, principal: Principal, frame: HalfFrame, stream: object = None
    ) -> Submitted[Accepted[HalfBatchStored]] | None:
        """Like `submit_publish`, for half messages. If it returns None, call `prepare`."""
        return self._joiner.submit_frame(principal, frame, stream)

    def submit_decisions(
        self, principal: Principal, group: str, decisions: Decisions, stream: object = None
    ) -> Submitted[tuple[DecisionOutcome, ...]]:
        """Like `submit_publish`, for the decisions of `decide_batches`."""
        return self._joiner.submit_decisions(principal, group, decisions, stream)

    # Transaction checks

    def check_session(self, principal: Principal, options: SessionOptions) -> AbstractContextManager[Session]:
        """Receive checks within a `with` block: run `Session.send_checks` and pass answers to `Session.answered`."""
        return self._session(principal, self._authorize_decisions(principal, options.producer_group), options)

    @contextmanager
    def _session(self, principal: Principal, owner: str, options: SessionOptions) -> Iterator[Session]:
        def authorize() -> None:
            if self._authorize_decisions(principal, options.producer_group) != owner:
                raise Refused(Error.METADATA_BEHIND, message="The caller's access has changed; open the session again.")

        with (
            self._checks.session(owner, options) as session,
            self._authorizer.open_calls.stream(authorize, session.end, expires=bool(principal.expires_ms)),
        ):
            yield session

    def subscribe(
        self, principal: Principal, options: ConsumerOptions, sink: Sink
    ) -> AbstractAsyncContextManager[Subscription]:
        """Lease messages into `sink` within an `async with` block, as far as `Subscription.add_credit` allows."""
        permissions.fetch(self._authorizer, principal, options)
        if options.filter is not None and not options.is_filter_held:
            check_subscription(options)
            return self._handlers.filter_holds.subscribe(
                principal, options, partial(self.subscribe, principal, sink=sink)
            )
        return self._subscription(principal, options, sink)

    @asynccontextmanager
    async def _subscription(
        self, principal: Principal, options: ConsumerOptions, sink: Sink
    ) -> AsyncIterator[Subscription]:
        def end(refused: Refused) -> None:
            subscription.stop()
            subscription.end(refused)

        authorize = partial(permissions.fetch, self._authorizer, principal, options)
        async with self._consumers.subscribe(options, sink) as subscription:
            with self._authorizer.open_calls.stream(authorize, end, expires=bool(principal.expires_ms)):
                yield subscription

    def _authorize_decisions(self, principal: Principal, group: str) -> str:
        permissions.decide(self._authorizer, principal, group)
        return self._authorizer.owner_of_decisions(principal, group)
