"""Find state that deletions left in any shard's keys, and replicas that nodes kept after a shard moved away.

Call these functions only after all deletions have stopped.
"""

from collections.abc import Iterator, Sequence

from tallymq.raftlog.errors import BodyDamaged, BodyRemoved
from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.raftlog.storage.keys import stage_key
from tallymq.service.core.queries.replica_queries import has_group_remnants
from tallymq.txn.consumption.removal import OF_QUEUE
from tallymq.txn.model import keys
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.draft import decode
from tallymq.txn.model.state import GroupState
from tallymq.txn.model.types import View
from tallymq.txn.queries import lookup, quotas
from tallymq.txn.queries.references import reference_pages
from tests.simulator.handle import Handle
from tests.simulator.node import Node
from tests.support.reference_counts import count_all, wrong_usage

PLENTY = 1 << 30
AT_A_PLACE = (*(kind.prefix for kind in OF_QUEUE), keys.WAITING)
AT_A_SEAT = (keys.IN_FLIGHT, keys.CURSORS, keys.DEAD_LETTERS, keys.KEY_LOCKS, keys.WAITING)


def leftovers(shards: Sequence[Handle]) -> Iterator[str]:
    """Yield a description of each leftover or missing item. `shards` holds each shard's leader, in shard order."""
    topics = {topic.topic_id: topic for topic in lookup.topics(shards[METADATA_SHARD].view, "", PLENTY)}
    yield from (f"{topic.name} is still being deleted" for topic in topics.values() if topic.deleting)
    groups = lookup.group_records(shards[METADATA_SHARD].view, "", PLENTY)
    for shard in shards:
        yield from (
            f"shard {shard.number} has something of group {copy.name}"
            for copy in groups
            if has_group_remnants(shard, copy)
        )
        for text in (*_of_queues(shard.number, shard.view, topics), *_of_groups(shard.view), *_of_bodies(shard.view)):
            yield f"{text} on shard {shard.number}"
        yield from _removed_too_soon(shard)


def _removed_too_soon(shard: Handle) -> Iterator[str]:
    for reference in (reference for page in reference_pages(shard.view) for reference, records, _ in page if records):
        try:
            shard._read(reference)
        except BodyRemoved:
            yield f"compaction has removed a live batch of entry {reference.index} on shard {shard.number}"
        except BodyDamaged:
            continue


def replicas_left(leaders: Sequence[Node]) -> Iterator[str]:
    """Yield each shard that a node keeps data of without being a member. `leaders` is in shard order."""
    cluster = leaders[METADATA_SHARD].members[METADATA_SHARD].configuration
    for node in leaders[METADATA_SHARD].world.nodes.values():
        if not node.alive or cluster.place_on(node.name) is None:
            continue
        for shard, leader in enumerate(leaders):
            is_kept = node.log.shard_state(shard).last_index > 0 or node.store.get(stage_key(shard)) is not None
            if is_kept and leader.members[shard].configuration.place_on(node.name) is None:
                yield f"{node.name} keeps what it got of shard {shard}, of which it is no member"


def _of_queues(shard: int, view: View, topics: dict[int, TopicInfo]) -> Iterator[str]:
    wanted = {
        (topic.name, queue, topic.topic_id, False)
        for topic in topics.values()
        for queue, at in enumerate(topic.queue_shards)
        if at == shard
    }
    found = {(queue.topic, queue.queue, queue.topic_id, queue.dropping) for queue in lookup.queues(view, "", 0, PLENTY)}
    for topic, queue, _, _ in sorted(found ^ wanted):
        yield f"queue {queue} of {topic} is not as its topic is"
    places = {keys.queue_id_of(topic_id, queue) for _, queue, topic_id, _ in found}
    for letter in AT_A_PLACE:
        if any(key[1:13] not in places for key, _ in view.range(letter, keys.end_of(letter), PLENTY)):
            yield f"keys {letter.decode()} are left of a queue that is gone"


def _of_groups(view: View) -> Iterator[str]:
    pairs = view.range(keys.GROUPS, keys.end_of(keys.GROUPS), PLENTY)
    numbers = {decode(value, GroupState).number for _, value in pairs}
    for letter in AT_A_SEAT:
        if any(
            keys.group_number_of(key[1:]) not in numbers for key, _ in view.range(letter, keys.end_of(letter), PLENTY)
        ):
            yield f"keys {letter.decode()} are left of a group that is gone"


def _of_bodies(view: View) -> Iterator[str]:
    if view.range(keys.BODIES, keys.end_of(keys.BODIES), PLENTY) != count_all(view):
        yield "the bodies that are kept are not those that something refers to"
    if quotas.is_counted(view) and wrong_usage(view):
        yield "the usage counters are not the sum of what is stored"
