"""Retained messages: the last one of each MQTT topic name. They outlive the topic's retention, but not the topic."""

from tallymq.txn.metadata import versioning
from tallymq.txn.model import keys
from tallymq.txn.model.commands import RetainMqttMessage
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Done, Rejection
from tallymq.txn.model.state import MARK, TopicState
from tallymq.txn.model.types import ACCOUNTING_VERSION
from tallymq.txn.mqtt import layout
from tallymq.txn.mqtt.layout import Retained, Usage, key

TOPIC_BYTES_MAX = 64 << 20


def retain(draft: Draft, command: RetainMqttMessage) -> Done | Rejection:
    """Replace or delete a retained message. From version 12 on, a paused topic accepts deletions."""
    topic = draft.get(keys.topic_key(command.topic), TopicState)
    if topic is None:
        return Rejection.UNKNOWN_TOPIC
    # Stored data: older entries delete no retained message of a paused topic.
    if topic.options.paused and (command.message or versioning.known(draft) < ACCOUNTING_VERSION):
        return Rejection.TOPIC_PAUSED
    place = key(layout.RETAINED, topic.topic_id) + command.name.encode()
    usage_key, size = key(layout.RETAINED_USAGE, topic.topic_id), len(command.message)
    if not fits(draft, topic.topic_id, command.name, size):
        return Rejection.MQTT_LIMIT_REACHED
    remove(draft, place)
    if size:
        ends_ms = command.expiry_ms and draft.stamped_ms + command.expiry_ms
        draft.put(place, Retained(command.message, draft.stamped_ms, ends_ms))
        layout.add_usage(draft, usage_key, size, command.topic)
        if ends_ms:
            draft.put(key(layout.EXPIRIES, ends_ms) + place, MARK)
    return Done()


def fits(draft: Draft, topic_id: int, name: str, size: int) -> bool:
    """Return whether a topic stays within its limit if so many bytes replace the message of a name."""
    known, used = find(draft, topic_id, name), layout.used(draft, key(layout.RETAINED_USAGE, topic_id))
    return used + size - (len(known.message) if known else 0) <= TOPIC_BYTES_MAX


def find(draft: Draft, topic_id: int, name: str) -> Retained | None:
    """Return the retained message of a name."""
    return draft.get(key(layout.RETAINED, topic_id) + name.encode(), Retained)


def remove(draft: Draft, place: bytes) -> None:
    """Delete the retained message at a key, if there is one."""
    if known := draft.get(place, Retained):
        draft.delete(place)
        layout.add_usage(draft, key(layout.RETAINED_USAGE, layout.split(place)[0]), -len(known.message))
        if known.ends_ms:
            draft.delete(key(layout.EXPIRIES, known.ends_ms) + place)


def page(draft: Draft, topic_id: int, prefix: str, start: str, limit: int) -> list[tuple[str, Retained]]:
    """Return the messages whose names begin with `prefix`, from the name `start` on."""
    base = key(layout.RETAINED, topic_id)
    found = draft.range(base + max(prefix, start).encode(), keys.end_of(base + prefix.encode()), limit, Retained)
    return [(place[len(base) :].decode(), each) for place, each in found]


def deleted_topic(draft: Draft) -> int:
    """Return the ID of a deleted topic that still has retained messages, or 0."""
    prefix = layout.RETAINED_USAGE
    for usage_key, usage in draft.range(prefix, keys.end_of(prefix), draft.counts().topic_id_next, Usage):
        topic = draft.get(keys.topic_key(usage.name), TopicState)
        if topic is None or topic.topic_id != layout.last_number(usage_key):
            return layout.last_number(usage_key)
    return 0
