"""Keeps a topic's messages without a key on one shard of each leader at a time.

Every busy shard pays for its own Raft entries and messages, so a node that leads one busy shard spends much less on a
message than a node that leads three. The favoured shard changes with the broker's time, which all senders know.

A node still needs several shards, so that some can move. The broker cannot choose for the senders, because a frame's
retry must reach the same shard. Keys fix their queues, so a new topic's queues are spread over the leaders instead.
"""

import secrets
from collections.abc import Callable, Container, Sequence

import xxhash

FAVOUR_ABOVE_NODES = 3
"""Clusters up to this size have about one shard for each node, so there is nothing to gain."""
TURN_MS = 30_000
"""How long a queue is favoured.

Around each change two shards are busy, for as long as a transaction takes and the senders' estimates of the time
differ. That can be seconds on a busy node.
"""


def favoured_queue(
    queue: int, queue_shards: Sequence[int], leader_of: Callable[[int], str | None], time_ms: int
) -> int:
    """Return the queue to use in place of `queue`. It has the same leader, so the load of the nodes stays as it was.

    Each of a leader's queues is favoured equally often, so all get the same share of the messages over time.
    """
    leader = leader_of(queue_shards[queue])
    if not leader:
        return queue
    led = {shard for shard in set(queue_shards) if leader_of(shard) == leader}
    siblings = [each for each, shard in enumerate(queue_shards) if shard in led]
    # Hashed, or an hourly job would find the same queue favoured every time.
    favoured = siblings[xxhash.xxh64_intdigest(b"%d" % (time_ms // TURN_MS)) % len(siblings)]
    return queue if queue_shards[favoured] == queue_shards[queue] else favoured


def queue_with_leader(queue: int, queue_shards: Sequence[int], leaderless: Container[int]) -> int:
    """Return `queue`, or a random other one if its shard is `leaderless` and the other's is not."""
    if queue_shards[queue] not in leaderless:
        return queue
    return secrets.choice([each for each, shard in enumerate(queue_shards) if shard not in leaderless] or [queue])
