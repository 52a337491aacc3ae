"""The topics behind queues and exchanges: creating, counting and purging them."""

import logging
from collections.abc import Callable
from contextlib import suppress

from tallymq import exceptions
from tallymq._base.clock import monotonic
from tallymq._runtime import flows
from tallymq.client import Tally
from tallymq.exceptions import OutcomeUnknown, Refused, TallyError, Unavailable, UnknownTopic

log = logging.getLogger("tallymq")

BROADCAST_RETENTION = "10m"
OUTBOX_WAIT_S = 1.0
OUTBOX_RETRY_S = 60.0
POLL_S = 2.0
"""A poll waits this long only if another consumer takes the message first."""
POLL_RETRY_S = 0.5
"""The wait for a message that was given back, which may not be due yet."""


class Topics:
    """Thread-safe: two threads may both create a topic, which is harmless."""

    def __init__(self, client: Callable[[], Tally], group: str) -> None:
        self._client = client
        self._group = group
        self._known: set[str] = set()
        self._next_try: dict[str, float] = {}

    def ensure(self, topic: str, *, is_broadcast: bool, timeout_s: float | None = None) -> None:
        """Create a topic, once per process. Raises TallyError."""
        if topic in self._known:
            return
        admin = self._client().admin
        try:
            if is_broadcast:
                admin.create_topic(topic, queues=1, retention=BROADCAST_RETENTION, timeout_s=timeout_s)
            else:
                admin.create_topic(topic, priority=True, timeout_s=timeout_s)
        except OutcomeUnknown as error:
            raise Unavailable(f"Topic {topic} could not be created in time: {error.message}") from error
        except Refused as error:
            if error.retryable:
                raise
            # An operator may have created it, with other settings or for a user who cannot.
            log.log(
                logging.DEBUG if error.name == "TOPIC_EXISTS" else logging.INFO, "Not creating %s: %s", topic, error
            )
        self._client()._drive(flows.topic_exists(topic))
        self._known.add(topic)

    def ensure_for_outbox(self, topic: str, *, is_broadcast: bool) -> None:
        """Like `ensure`, but an outage is no error. The first `ensure` after it has the waiting rows shipped."""
        if topic not in self._known and monotonic() >= self._next_try.get(topic, 0):
            self._next_try[topic] = monotonic() + OUTBOX_RETRY_S
            with suppress(TallyError):
                self.ensure(topic, is_broadcast=is_broadcast, timeout_s=OUTBOX_WAIT_S)

    def forget(self, topic: str) -> None:
        """Note that a topic was deleted."""
        self._known.discard(topic)

    def delete(self, topic: str) -> None:
        """Delete a topic. Raises TallyError."""
        self.forget(topic)
        self._client().admin.delete_topic(topic)

    def backlog(self, topic: str) -> int:
        """Return how many messages are due and not finished. Raises UnknownTopic, TallyError."""
        admin = self._client().admin
        with suppress(exceptions.UnknownGroup):
            if (lag := admin.describe_group(self._group).lags.get(topic)) is not None:
                return lag.messages
        return sum(queue.next_offset - queue.first_offset for queue in admin.describe_topic(topic).queues)

    def poll_wait_s(self, topic: str) -> float:
        """Return how long a poll should wait for a delivery: 0 if there is no message for it. Raises TallyError."""
        with suppress(exceptions.UnknownGroup):
            status = self._client().admin.describe_group(self._group)
            if status.missing_shards:
                return POLL_S
            if queues := [queue for queue in status.queues if queue.topic == topic]:
                if any(queue.next_offset < queue.end_offset for queue in queues):
                    return POLL_S
                return POLL_RETRY_S if any(queue.waiting for queue in queues) else 0
        with suppress(UnknownTopic):
            return POLL_S if self.backlog(topic) else 0
        return 0

    def purge(self, topic: str) -> int:
        """Skip the backlog and cancel the delayed messages. Return how many they were. Raises TallyError."""
        admin, purged = self._client().admin, 0
        with suppress(UnknownTopic):
            while delayed := admin.list_delayed_messages(topic):
                for each in delayed:
                    with suppress(exceptions.AlreadyVisible):
                        purged += admin.cancel_message(each.id)
            backlog = self.backlog(topic)
            if self._group not in admin.list_groups():
                admin.create_group(self._group)
            admin.reset_group(self._group, topic, to="latest", operator="celery purge")
            purged += backlog
        return purged
