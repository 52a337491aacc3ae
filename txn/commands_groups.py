"""Commands about consumer groups; the others are in `commands`."""

from __future__ import annotations

from tallymq.txn.types import Struct, TopicPolicy


class PutGroup(Struct, frozen=True, tag=16):
    """Any shard: a consumer group with these settings. The metadata shard holds the true copy.

    `new_only`: a group that is there already keeps its settings, whoever gave it those meanwhile. `deletion`: the last
    one of a group of this name that the proposer knew of; a group that is older than that must go first. The group
    keeps its topic policies, unless `sets_policies` replaces them with `policies`.
    """

    name: str
    attempts_max: int
    lease_ms: int
    backoff_ms_min: int
    backoff_ms_max: int
    new_only: bool = False
    deletion: int = 0
    sets_policies: bool = False
    policies: tuple[TopicPolicy, ...] = ()


class PutTopicPolicy(Struct, frozen=True, tag=36):
    """Metadata shard: set a group's policy for one topic, or `remove` it. Other shards get it through PutGroup."""

    name: str
    policy: TopicPolicy
    remove: bool = False


class JoinGroup(Struct, frozen=True, tag=37):
    """Any shard: give a group a position on each of these queues where it has none. Nothing is leased."""

    group: str
    topic: str
    topic_id: int
    queues: tuple[int, ...]
    start_at_latest: bool


class DeleteGroup(Struct, frozen=True, tag=32):
    """Metadata shard: there is no such group any more; every shard lets go of what it holds for it."""

    name: str


class DropGroup(Struct, frozen=True, tag=33):
    """Any shard: remove what a group left that was deleted at that index of the metadata shard.

    Handles about `limit` keys; the result says whether it is complete, otherwise ask again.
    """

    name: str
    deletion: int
    limit: int


class DropDeadLetters(Struct, frozen=True, tag=34):
    """Any shard: the dead letters of a group on a queue that were given up by `until_ms` may go.

    From the lowest offset on, up to the first that is younger. Those out of one queue entry lie under one key and go
    together, at most `limit` keys at once; the result says whether it is complete, otherwise ask again.
    """

    group: str
    topic: str
    topic_id: int
    queue: int
    until_ms: int
    limit: int
