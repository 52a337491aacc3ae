"""Layouts, with which a sender fixes the queues that all attempts of a request choose from.

Only the shard that stored a request remembers its id, so a retry must be placed like the first attempt, by any server
and whatever has changed since. Without a layout, the only such queues are those that the topic was created with.
"""

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.layout import has_had
from tallymq.service.core.forwarding.directory import Directory
from tallymq.service.core.simple.model import Message
from tallymq.txn.model.answers import TopicInfo

_TEXT = re.compile(
    r"(?P<topic>[^:]{1,255}):(?P<id>[0-9]{1,20}):(?P<queues>[0-9]{1,4})(?P<avoided>(?::[0-9]{1,4}){0,1024})"
)
"""The fields of a layout in order, as in `clicks:17:12:3:5`. Servers of all later versions must place it alike."""


class TopicLayout(NamedTuple):
    """A topic's queues at one time."""

    topic: str
    topic_id: int
    queue_count: int
    avoided: frozenset[int]
    """The shards that had no leader. They get no message without a key."""


def leaderless_shards(topic: TopicInfo, directory: Directory) -> frozenset[int]:
    """Return the shards for messages without a key to avoid. There are none if that would leave no other."""
    shards = frozenset(topic.queue_shards)
    leaderless = frozenset([shard for shard in shards if not directory.leader(shard)])
    return frozenset() if leaderless == shards else leaderless


def current_layout(topic: TopicInfo, directory: Directory) -> str:
    """Return a topic's encoded layout. It is empty if it would change nothing."""
    if topic.ordered_by_key:
        # Every message has a key, and a key never changes shards.
        return ""
    avoided = leaderless_shards(topic, directory)
    if not avoided and not topic.earlier_counts:
        return ""
    return ":".join(map(str, [topic.name, topic.topic_id, len(topic.queue_shards), *sorted(avoided)]))


def topic_of_layout(text: str) -> str:
    """Return the topic that an encoded layout names. `layouts_of` validates the rest."""
    return text.partition(":")[0]


def layouts_of(messages: Sequence[Message]) -> list[TopicLayout]:
    """Return the layouts of a call, at most one for each topic. Raises Refused."""
    texts: dict[str, str] = {}
    for number, message in enumerate(messages):
        if texts.setdefault(message.topic, message.layout) != message.layout:
            raise Refused(Error.MALFORMED_REQUEST, f"messages[{number}]: a topic's messages need the same layout")
    return [_decode(topic, text) for topic, text in texts.items() if text]


def _decode(topic: str, text: str) -> TopicLayout:
    match = _TEXT.fullmatch(text)
    if match is None or match["topic"] != topic:
        raise Refused(Error.MALFORMED_REQUEST, f"layout is not one that GetLayout has returned for {topic}")
    avoided = frozenset(map(int, match["avoided"].split(":")[1:]))
    return TopicLayout(topic, topic_id=int(match["id"]), queue_count=int(match["queues"]), avoided=avoided)


def layouts_in_force(layouts: Sequence[TopicLayout], topics: Mapping[str, TopicInfo]) -> dict[str, TopicLayout]:
    """Return the layouts by topic, without those of deleted topics. Raises Refused if one is newer than `topics`."""
    in_force = {}
    for layout in layouts:
        topic = topics[layout.topic]
        if layout.topic_id < topic.topic_id:
            continue
        if layout.topic_id > topic.topic_id or not has_had(topic, layout.queue_count):
            # Ignoring it would be unsafe: a retry at a server that has caught up would go to another shard.
            raise Refused(Error.METADATA_BEHIND, f"this server does not know the given layout of {topic.name}")
        in_force[topic.name] = layout
    return in_force
