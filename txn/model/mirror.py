"""The stored values of mirrors, which replicate topics from a source cluster to a target cluster.

A *site* is a cluster, identified by its name. A *stream* is the unit of replication: one queue or, in a key-ordered
topic, an original queue with the queues that were split from it. A stream has the same number at both sites.
"""

from tallymq.txn.model.types import Struct


class Mirror(Struct, frozen=True):
    """A mirror's definition, in the target's metadata shard: what to replicate from `source`, and how to connect.

    `tls_ca` and `tls_certificate` are PEM. `sealed_secrets` is the credential and the private key, encrypted.
    """

    name: str
    source: str
    servers: tuple[str, ...]
    topics: tuple[str, ...]
    groups: tuple[str, ...] = ()
    tls_ca: str = ""
    tls_certificate: str = ""
    sealed_secrets: bytes = b""
    owner: str = ""
    """The principal that last stored it; empty before state machine version 12."""
    is_orphaned: bool = False
    """Whether its owner was deleted. It then copies nothing until someone stores it again."""


class Origin(Struct, frozen=True):
    """The site and queue where a batch was first published, with its end offset and its visible time there."""

    site: str
    queue: int
    end_offset: int
    visible_time_ms: int


class Copy(Struct, frozen=True):
    """A replicated batch's origin and the ID of its first message. The other IDs have consecutive positions."""

    origin: Origin
    instance: int
    sequence: int
    first_position: int
    is_plain: bool = False
    """As in `Source`. A site of an earlier release does not tell, so its copies count as those of transactions."""


class Checkpoint(Struct, frozen=True):
    """The next offset to read from a source queue, and the visible time of the last message read.

    If the source was restored from a backup, it may have lost messages that were already replicated. Their visible
    times lie between `lost_from_time_ms` and `lost_until_ms`.
    """

    queue: int
    offset: int
    visible_time_ms: int = 0
    lost_from_time_ms: int = 0
    lost_until_ms: int = 0
    idle_time_ms: int = 0
    """A time of the source at which the queue had nothing after `offset`, nor any held or due message. 0 if unknown.

    Without it, a queue that nobody uses would look like one whose messages were never copied.
    """


class Disorder(Struct, frozen=True):
    """The period in which a site's visible times do not give the order of its messages, because they stepped back."""

    lowest_ms: int
    highest_ms: int

    def earliest_ms(self, visible_ms: int) -> int:
        """Return a lower bound on the visible times of a message and of all that follow it."""
        return min(visible_ms, self.lowest_ms) if visible_ms <= self.highest_ms else visible_ms


class MirrorPosition(Struct, frozen=True):
    """The target's replication progress for one stream of the source `site`.

    `version` is incremented with each update, for compare-and-set. `stored_ms` is when the last batch was stored, by
    `jumps.rising_ms`: no earlier entry has a later timestamp. `missed` counts the messages that the source's retention
    deleted before the mirror read them.
    """

    site: str
    checkpoints: tuple[Checkpoint, ...] = ()
    version: int = 0
    stored_ms: int = 0
    copied: int = 0
    missed: int = 0
    highest_ms: int = 0
    """The latest time at which a copied batch had become visible at the source."""
    disorder: Disorder | None = None
    """Stored data: releases before 0.5.0 dropped this field and the previous one, so no result may depend on them."""


class Finished(Struct, frozen=True):
    """A consumer group's progress on the messages of a stream that were first published at `site`.

    It has finished those that became visible before `before_time_ms` and precede their queue's checkpoint.
    """

    group: str
    site: str
    before_time_ms: int
    checkpoints: tuple[Checkpoint, ...]
