"""Topics, which only the metadata shard stores. Other shards reject these commands.

A topic id is never reused, and a name becomes free only when every queue of the old topic has been dropped. Deletion
has two phases, ordered by this shard's log. While the queues are being closed, it can be undone. Once all are closed it
is confirmed, which is final, and only then are queues dropped. So no queue is lost if another turns out to have a
transaction in doubt.
"""

from msgspec.structs import replace

from tallymq.txn.model import keys
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.commands import ConfirmDelete, CreateTopic, DeleteTopic, RemoveTopic, UndeleteTopic, UpdateTopic
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Done, Rejection, TopicCreated
from tallymq.txn.model.state import TopicState
from tallymq.txn.model.types import CREATION_TIMES_VERSION, TopicOptions

_SETTINGS = ("queue_shards", "retention_ms", "retention_bytes")
_OPTIONS = tuple(name for name in TopicOptions.__struct_fields__ if name != "priority")


def create(draft: Draft, command: CreateTopic) -> TopicCreated | Rejection:
    """Create a topic. Creating it again with the same queue count, order and priorities changes nothing."""
    key = keys.topic_key(command.name)
    known = draft.get(key, TopicState)
    if known is not None:
        if known.deleting:
            return Rejection.TOPIC_DELETING
        is_same = (known.ordered_by_key, known.options.priority) == (command.ordered_by_key, command.options.priority)
        # A program that creates its topic at every start must keep working after queues were added.
        if not is_same or len(command.queue_shards) not in (*known.earlier_counts, len(known.queue_shards)):
            return Rejection.TOPIC_EXISTS
        return TopicCreated(known.topic_id, repeated=True)
    counts = draft.counts()
    draft.put_counts(replace(counts, topic_id_next=counts.topic_id_next + 1))
    draft.put(
        key,
        TopicState(
            counts.topic_id_next,
            command.queue_shards,
            command.retention_ms,
            command.retention_bytes,
            ordered_by_key=command.ordered_by_key,
            options=command.options,
            # Stored data: older entries store no time of creation.
            created_ms=draft.stamped_ms if draft.machine_version() >= CREATION_TIMES_VERSION else 0,
        ),
    )
    draft.metadata_changed()
    return TopicCreated(counts.topic_id_next, repeated=False)


def update(draft: Draft, command: UpdateTopic) -> Done | Rejection:
    """Change the settings that the command names. Queues can only be added, to a key-ordered topic in multiples."""
    key = keys.topic_key(command.name)
    known = draft.get(key, TopicState)
    if known is None or known.topic_id != command.topic_id:
        return Rejection.UNKNOWN_TOPIC
    if known.deleting:
        return Rejection.TOPIC_DELETING
    if "queue_shards" in command.changed and not _extends(known, command.queue_shards):
        return Rejection.QUEUE_COUNT_CHANGED
    wanted = updated(known, command)
    if wanted != known:
        draft.put(key, wanted)
        draft.metadata_changed()
    return Done()


def updated[Topic: (TopicState, TopicInfo)](topic: Topic, command: UpdateTopic) -> Topic:
    """Return a topic with the changes of a command."""
    own = {name: getattr(command, name) for name in _SETTINGS if name in command.changed}
    options = {name: getattr(command.options, name) for name in _OPTIONS if name in command.changed}
    wanted = replace(topic, **own, options=replace(topic.options, **options))
    if wanted.queue_shards == topic.queue_shards:
        return wanted
    return replace(wanted, earlier_counts=(*topic.earlier_counts, len(topic.queue_shards)))


def _extends(known: TopicState, shards: tuple[int, ...]) -> bool:
    present = known.queue_shards
    if known.ordered_by_key:
        return bool(shards) and shards == present * (len(shards) // len(present))
    return shards[: len(present)] == present


def delete(draft: Draft, command: DeleteTopic) -> Done | Rejection:
    """Mark a topic as being deleted."""
    key = keys.topic_key(command.name)
    known = draft.get(key, TopicState)
    if known is None:
        return Rejection.UNKNOWN_TOPIC
    if not known.deleting:
        draft.put(key, replace(known, deleting=True, deletion=draft.index))
        draft.metadata_changed()
    return Done()


def undelete(draft: Draft, command: UndeleteTopic) -> Done | Rejection:
    """Undo a deletion, unless it is confirmed."""
    key = keys.topic_key(command.name)
    known = draft.get(key, TopicState)
    if known is None or known.topic_id != command.topic_id:
        return Rejection.UNKNOWN_TOPIC
    if known.confirmed:
        return Rejection.TOPIC_DELETING
    if known.deleting:
        draft.put(key, replace(known, deleting=False, deletion=0))
        draft.metadata_changed()
    return Done()


def confirm(draft: Draft, command: ConfirmDelete) -> Done | Rejection:
    """Make a deletion final. A deletion that was undone is rejected, even if another has begun since."""
    key = keys.topic_key(command.name)
    known = draft.get(key, TopicState)
    if known is None or known.topic_id != command.topic_id:
        return Rejection.UNKNOWN_TOPIC
    if not known.deleting or known.deletion != command.deletion:
        return Rejection.TOPIC_EXISTS
    if not known.confirmed:
        draft.put(key, replace(known, confirmed=True))
        draft.metadata_changed()
    return Done()


def remove(draft: Draft, command: RemoveTopic) -> Done | Rejection:
    """Free the name of a topic whose deletion is confirmed. It succeeds if that topic is already gone."""
    key = keys.topic_key(command.name)
    known = draft.get(key, TopicState)
    if known is None or known.topic_id != command.topic_id:
        return Done()
    if not known.confirmed:
        return Rejection.TOPIC_DELETING if known.deleting else Rejection.TOPIC_EXISTS
    draft.delete(key)
    draft.metadata_changed()
    return Done()
