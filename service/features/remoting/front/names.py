"""Converts the protocol's names: `acme%orders`, or `orders` with the namespace `acme`, is `acme/orders`."""

import re
from functools import lru_cache

from tallymq.proto.broker_logic.validation import NAME_BYTES_MAX
from tallymq.service.features.remoting.front.codes import Rejected, Reply
from tallymq.service.fronts.rocketmq.names import escaped, unescaped

RETRY, DEAD_LETTERS = "%RETRY%", "%DLQ%"
"""Followed by a consumer group, they name the topics for its retries and its dead letters."""
TOPIC_LENGTH_MAX = 127
"""A delivered message has one signed byte for the length of its topic."""
DEAD_LETTER_SUFFIX = ".DLQ"
"""Follows a group's name in that of the topic that stands for its %DLQ% topic."""

_NAME = re.compile(r"(?:([A-Za-z0-9._|-]+)%)?([A-Za-z0-9._|%-]+)")


def topic_name(given: str, namespace: str) -> str:
    """Return the name of a topic. Raises Rejected."""
    if given.startswith(RETRY):
        raise Rejected(Reply.NO_TOPIC, f"{RETRY} topics cannot be used directly. Retries arrive in their own topic.")
    if given.startswith(DEAD_LETTERS):
        group, length_max = given.removeprefix(DEAD_LETTERS), TOPIC_LENGTH_MAX - len(DEAD_LETTERS)
        return _name(group, namespace, f"group after {DEAD_LETTERS}", length_max, Reply.NO_TOPIC) + DEAD_LETTER_SUFFIX
    return _name(given, namespace, "topic", TOPIC_LENGTH_MAX, Reply.NO_TOPIC)


def group_name(given: str, namespace: str) -> str:
    """Return the name of a producer or consumer group. Raises Rejected."""
    return _name(given, namespace, "group", NAME_BYTES_MAX, Reply.ERROR)


def on_wire(name: str) -> str:
    """Return the name of a topic or group as clients write it."""
    return unescaped(name).replace("/", "%")


def spellings(topic: str) -> list[str]:
    """Return every name by which clients reach a topic."""
    group = topic.removesuffix(DEAD_LETTER_SUFFIX)
    return [on_wire(topic)] if group == topic else [on_wire(topic), DEAD_LETTERS + on_wire(group)]


def beside(topic: str, group: str) -> str:
    """Return a topic's name as the client writes it that writes its group's like this."""
    return on_wire(topic if "%" in group else topic.rpartition("/")[2])


def with_namespace_of(topic: str, group: str) -> str:
    """Return a topic as on the wire, although the client may have removed the namespace that its group has."""
    return topic if "%" in topic or "%" not in group else f"{group.partition('%')[0]}%{topic}"


def _name(given: str, namespace: str, kind: str, length_max: int, reply: Reply) -> str:
    whole = f"{namespace}%{given}" if namespace and "%" not in given else given
    if len(whole) > length_max or not (name := _converted(whole)):
        rule = f"1 to {length_max} of A-Z a-z 0-9 . _ - % |, with its namespace"
        raise Rejected(reply, f"A {kind} must have {rule}.")
    return name


@lru_cache(4_096)
def _converted(whole: str) -> str:
    found = _NAME.fullmatch(whole)
    return escaped("/".join(filter(None, found.groups()))) if found else ""
