"""What the command line and the console say before a topic's settings change."""

import math
from collections.abc import Iterable
from typing import NamedTuple

from tallymq._base.formats import counted, duration_text, size_text
from tallymq._shared.cluster.uneven_load import FIXED_SENDERS

ENDS_DEFAULT_RETENTION = (
    "On a topic without groups, only the default retention keeps a transaction's message until somebody has read it. "
    "The new one deletes it unread."
)


class Shape(NamedTuple):
    """The settings of a topic whose change needs a warning. `retention_bytes` is 0 for no limit."""

    retention_ms: int
    retention_bytes: int
    queue_shards: tuple[int, ...]
    is_ordered: bool
    has_default_retention: bool


class TopicChange(NamedTuple):
    """A topic before and after an update."""

    old: Shape
    new: Shape

    @property
    def shortens_retention(self) -> bool:
        """Whether messages are kept for less time."""
        return self.new.retention_ms < self.old.retention_ms

    @property
    def ends_default_retention(self) -> bool:
        """Whether the unread messages of transactions are no longer spared. Even a longer retention ends that."""
        return self.old.has_default_retention and not self.old.retention_bytes and not self.new.has_default_retention

    @property
    def expires_more(self) -> bool:
        """Whether the new retention may delete a message that the old one keeps."""
        return self.shortens_retention or self.ends_default_retention

    @property
    def lowers_size_limit(self) -> bool:
        """Whether the queues keep fewer bytes."""
        return (self.new.retention_bytes or math.inf) < (self.old.retention_bytes or math.inf)

    def final_steps(self) -> list[str]:
        """Return what cannot be undone."""
        steps = []
        if len(self.new.queue_shards) > len(self.old.queue_shards):
            steps.append("Queues cannot be removed again.")
        if self.shortens_retention or self.lowers_size_limit:
            steps.append(
                "Messages beyond the new limit are deleted for good, once every group has finished them. "
                "Dead letters stay."
            )
        return steps

    def warnings(self) -> list[str]:
        """Return the effects that the changed values do not suggest."""
        effects = []
        if self.ends_default_retention and not self.shortens_retention:
            effects.append(ENDS_DEFAULT_RETENTION)
        if set(self.new.queue_shards) - set(self.old.queue_shards):
            effects.append(f"Some of the new queues are on shards that the topic did not use. {FIXED_SENDERS}")
        if self.new.retention_bytes and not self.old.retention_bytes and not self.new.is_ordered:
            effects.append(
                "With more than three nodes, running Python and Go senders keep messages without a key to a few "
                "queues, which then reach the size limit early. Restart those senders after the change."
            )
        return effects

    def expired_text(self, count: int) -> str:
        """Return the sentence for the `count` messages that are older than the new retention."""
        return f"The topic has {counted(count, 'message')} older than {duration_text(self.new.retention_ms)}."

    def excess_text(self, queues: Iterable[tuple[int, int]]) -> str:
        """Return an estimate of the messages beyond the new size limit, from each queue's count and bytes."""
        limit = self.new.retention_bytes
        count = sum(math.ceil(messages * (size - limit) / size) for messages, size in queues if size > limit)
        return f"The topic has about {counted(count, 'message')} beyond {size_text(limit)} per queue."
