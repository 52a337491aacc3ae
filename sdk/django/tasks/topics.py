"""Creates the topics of task queues."""

import contextlib
import functools

from tallymq._runtime import flows
from tallymq.client import Tally
from tallymq.exceptions import Refused, TallyError, UnknownTopic


def create_topic(client: Tally, topic: str, timeout_s: float | None = None) -> None:
    """Create a queue's topic if it is missing. A refusal is ignored, since the topic may be the operator's to make."""
    with contextlib.suppress(Refused):
        try:
            client.admin.describe_topic(topic, timeout_s=timeout_s)
        except UnknownTopic:
            client.admin.create_topic(topic, priority=True, timeout_s=timeout_s)
        client._drive(flows.topic_exists(topic))


@functools.lru_cache(maxsize=1_024)
def create_on_first_use(client: Tally, topic: str) -> None:
    """Let a task be enqueued before any worker has run. It is tried once and briefly: an outbox outlasts an outage."""
    with contextlib.suppress(TallyError):
        create_topic(client, topic, client.settings.fallback_after_s)
