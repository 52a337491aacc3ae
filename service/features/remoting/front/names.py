"""Converts the protocol's names: `acme%orders`, or `orders` with the namespace `acme`, is `acme/orders`."""

from __future__ import annotations

import re
from functools import lru_cache

from tallymq.service.features.remoting.front.codes import Rejected, Reply

RETRY, DEAD_LETTERS = "%RETRY%", "%DLQ%"
"""Followed by a consumer group, they name the topics for its retries and its dead letters."""
TOPIC_LENGTH_MAX = 127
"""A delivered message has one signed byte for the length of its topic."""
GROUP_LENGTH_MAX = 240

_NAME = re.compile(r"(?:([A-Za-z0-9._-]+)%)?([A-Za-z0-9._-]+)")


def topic_name(given: str, namespace: str) -> str:
    """Return the name of a topic. Raises Rejected."""
    if given.startswith((RETRY, DEAD_LETTERS)):
        text = "Retries arrive in their own topic, and `tallymq dead-letter` lists and redrives dead letters."
        raise Rejected(Reply.NO_TOPIC, f"{RETRY} and {DEAD_LETTERS} topics cannot be used directly. {text}")
    return _name(given, namespace, "topic", TOPIC_LENGTH_MAX, Reply.NO_TOPIC)


def group_name(given: str, namespace: str) -> str:
    """Return the name of a producer or consumer group. Raises Rejected."""
    return _name(given, namespace, "group", GROUP_LENGTH_MAX, Reply.ERROR)


def beside(topic: str, group: str) -> str:
    """Return a topic's name as the client writes it that writes its group's like this."""
    return topic.replace("/", "%") if "%" in group else topic.rpartition("/")[2]


def with_namespace_of(topic: str, group: str) -> str:
    """Return a topic as on the wire, although the client may have removed the namespace that its group has."""
    return topic if "%" in topic or "%" not in group else f"{group.partition('%')[0]}%{topic}"


def _name(given: str, namespace: str, kind: str, length_max: int, reply: Reply) -> str:
    whole = f"{namespace}%{given}" if namespace and "%" not in given else given
    if len(whole) > length_max or not (name := _converted(whole)):
        rule = f"1 to {length_max} letters, digits, dots, underscores or hyphens, with its namespace"
        raise Rejected(reply, f"A {kind} must have {rule}.")
    return name


@lru_cache(4_096)
def _converted(whole: str) -> str:
    return whole.replace("%", "/") if _NAME.fullmatch(whole) else ""
