"""Creates the topics that a program has declared, before their first use."""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress

from tallymq._base.tasks import stop_tasks
from tallymq._base.topics import not_beside
from tallymq._transport.access import ClusterAccess
from tallymq._transport.channel import ADMIN
from tallymq.exceptions import (
    ConfigurationError,
    OutcomeUnknown,
    Refused,
    TallyError,
    Unavailable,
    UnknownTopic,
    refusal_error,
)
from tallymq.proto import admin_pb2 as pb
from tallymq.proto.key_hashes import is_beside
from tallymq.proto.refusals import Error
from tallymq.types import jitter

log = logging.getLogger("tallymq")

RETRY_S = 30.0


class DeclaredTopics:
    """Finds or creates the declared topics. Runs on the engine's loop.

    Each topic is looked for only until it is found once, so a topic that is deleted later is not created again. A new
    epoch of the cluster starts that over, because a backup may be older than the topic.

    Any thread may add to `declared`. `on_found` is awaited whenever a topic has been found.
    """

    def __init__(
        self,
        cluster: ClusterAccess,
        declared: Mapping[str, pb.CreateTopicRequest],
        on_found: Callable[[str], Awaitable[None]],
    ) -> None:
        self._cluster = cluster
        self._declared = declared
        self._on_found = on_found
        self._found: dict[str, pb.TopicSettings] = {}
        self._found_epochs: dict[str, int] = {}
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._task: asyncio.Task[None] | None = None
        self._closed = False

    async def ensure(self, topic: str, deadline: float) -> None:
        """Create a topic by `deadline` (loop time), if it is declared and missing. Raises a definite TallyError."""
        if topic not in self._declared or self._is_found(topic):
            return
        await self._look_for(topic, deadline)
        # With an outbox, only log a mismatch: the rows have committed already, and an error would also hold up the rows
        # of other topics.
        self._check(topic, raises=not self._cluster.settings.has_shipper)

    async def ensure_all(self, deadline: float) -> None:
        """Like `ensure`, for every declared topic."""
        for topic in list(self._declared):
            await self._look_for(topic, deadline)
            self._check(topic, raises=True)

    def ensure_soon(self) -> None:
        """Create the missing topics in the background.

        This client's outbox rows may be shipped by another client, which may not declare their topics.
        """
        if not self._has_all() and not self._closed and (self._task is None or self._task.done()):
            self._task = asyncio.create_task(self._keep_trying())

    async def close(self) -> None:
        """Stop the background work."""
        self._closed = True
        await stop_tasks([self._task] if self._task else [])

    def _is_found(self, topic: str) -> bool:
        return topic in self._found and self._found_epochs[topic] == self._cluster.routes.epoch

    def _has_all(self) -> bool:
        return all(map(self._is_found, list(self._declared)))

    async def _keep_trying(self) -> None:
        while True:
            for topic in list(self._declared):
                try:
                    await self.ensure(topic, self._cluster.loop.time() + RETRY_S)
                except TallyError as error:
                    log.log(logging.INFO if error.retryable else logging.WARNING, "%s", error)
            if self._has_all():
                return
            await asyncio.sleep(jitter(RETRY_S))

    async def _look_for(self, topic: str, deadline: float) -> None:
        try:
            async with asyncio.timeout_at(deadline), self._locks[topic]:
                if not self._is_found(topic):
                    request = self._declared[topic]
                    other_shards = await self._shards_of(request.beside, deadline) if request.beside else ()
                    found = await self._find_or_create(request, deadline)
                    if request.beside and not (other_shards and is_beside(found.queue_shards, other_shards)):
                        log.warning("%s", not_beside(request))
                    self._found[topic] = found.settings
                    self._found_epochs[topic] = self._cluster.routes.epoch
                    await self._on_found(topic)
        except (TimeoutError, OutcomeUnknown) as error:
            # Whatever became of the topic, the caller's message was not sent.
            problem = f"The declared topic {topic!r} was neither found nor created in time."
            raise Unavailable(problem + self._cluster.routes.connect_error) from error

    async def _shards_of(self, other: str, deadline: float) -> tuple[int, ...]:
        """Return the shards of a topic that another is declared beside, or none if it is missing or hidden."""
        try:
            await self.ensure(other, deadline)
            return await self._cluster.routes.look_up(other, deadline, lookups_max=1)
        except TallyError as error:
            if error.retryable:
                raise
            # An existing topic does not need the other one. For a new topic, the server names the problem.
            return ()

    async def _find_or_create(self, request: pb.CreateTopicRequest, deadline: float) -> pb.Topic:
        routes = self._cluster.routes
        if request.name in self._found:
            # Its route is from before the restore.
            routes.forget_topic(request.name)
        # Any node gives a route, also while the metadata has no leader. But a route does not show priorities.
        if not self._cluster.settings.transport.creates_on_lookup and not request.settings.priority:
            with suppress(UnknownTopic):
                shards = await routes.look_up(request.name, deadline, lookups_max=1)
                is_ordered = request.name in routes.ordered_by_key
                settings = pb.TopicSettings(order=pb.TOPIC_ORDER_KEY if is_ordered else pb.TOPIC_ORDER_NONE)
                return pb.Topic(queue_shards=shards, settings=settings)
        with suppress(UnknownTopic):
            return await self._describe(request, deadline)
        try:
            timeout_s = deadline - self._cluster.loop.time()
            reply = await self._cluster.call(ADMIN + "CreateTopic", request, pb.CreateTopicReply, timeout_s)
        except Refused as error:
            if error.retryable:
                raise Unavailable(f"The topic {request.name!r} cannot be created now: {error.message}") from error
            # Another client may have created the topic first, with other settings.
            with suppress(UnknownTopic):
                return await self._describe(request, deadline)
            place = f" beside {request.beside!r}" if request.beside else ""
            problem = f"There is no topic {request.name!r}, and this client cannot create it{place}: {error.message}"
            raise refusal_error(Error.UNKNOWN_TOPIC, problem) from error
        return reply.topic

    async def _describe(self, declared: pb.CreateTopicRequest, deadline: float) -> pb.Topic:
        request, timeout_s = pb.GetTopicRequest(name=declared.name), deadline - self._cluster.loop.time()
        reply = await self._cluster.call(ADMIN + "GetTopic", request, pb.GetTopicReply, timeout_s)
        return reply.topic

    def _check(self, topic: str, *, raises: bool) -> None:
        """Verify that the existing topic has the declared `order` and `priority`.

        Programs rely on these two settings, and they cannot be changed. The other settings are left to the operator.
        """
        declared, found = self._declared[topic].settings, self._found[topic]
        lacks_order = declared.order == pb.TOPIC_ORDER_KEY and found.order != pb.TOPIC_ORDER_KEY
        if lacks_order or (declared.priority and not found.priority):
            option = 'order="key"' if lacks_order else "priority=True"
            error = ConfigurationError(
                f"Topic {topic!r} is declared with {option}, but exists without it.",
                hint="That cannot be changed. Use a new topic, and declare it alike in every program.",
            )
            if raises:
                del self._found[topic]
                self._cluster.routes.forget_topic(topic)
                raise error
            log.error("%s", error)
