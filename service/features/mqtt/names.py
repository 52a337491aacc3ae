"""MQTT topic names and filters: their syntax, their matching, and the name of a stored message."""

import re

from tallymq.proto.broker_logic.batches import KEY_BYTES_MAX
from tallymq.service.core.errors import Error, Refused

LEVELS_MAX = 32
"""Per filter."""
WILDCARDS = ("+", "#")
_SHARE = re.compile(r"\$share/([A-Za-z0-9._-]{1,128})/(.+)")
_ESCAPES = str.maketrans({"+": "%2B", "#": "%23"})


def first_level(name: str) -> str:
    """Return the first level of a name or filter."""
    return name.partition("/")[0]


def check_topic_name(name: str) -> None:
    """Raise Refused ILLEGAL_MQTT_TOPIC unless a client may publish to this name."""
    _check_length(name)
    if "+" in name or "#" in name or name.startswith("$"):
        raise Refused(Error.ILLEGAL_MQTT_TOPIC, "a name cannot contain + or #, or begin with $")


def parse_filter(text: str) -> tuple[str, str]:
    """Return the share name, or "", and the filter proper. Raises Refused ILLEGAL_MQTT_TOPIC."""
    _check_length(text)
    share = ""
    if first_level(text) == "$share":
        if (found := _SHARE.fullmatch(text)) is None:
            raise Refused(Error.ILLEGAL_MQTT_TOPIC, "write $share/NAME/FILTER, with letters, digits, . _ or - in NAME")
        share, text = found.groups()
    levels = text.split("/")
    if "#" in levels[:-1] or any(len(level) > 1 and ("+" in level or "#" in level) for level in levels):
        raise Refused(Error.ILLEGAL_MQTT_TOPIC, "a wildcard must be a whole level, and # the last")
    if len(levels) > LEVELS_MAX:
        raise Refused(Error.ILLEGAL_MQTT_TOPIC, f"a filter has at most {LEVELS_MAX} levels")
    return share, text


def _check_length(text: str) -> None:
    if not 1 <= len(text.encode()) <= KEY_BYTES_MAX:
        raise Refused(Error.ILLEGAL_MQTT_TOPIC, f"it must have 1 to {KEY_BYTES_MAX:,} bytes")


def fixed_prefix(pattern: str) -> str:
    """Return what all names that match a filter begin with."""
    return pattern.removesuffix("/#").removesuffix("#").partition("+")[0]


def name_of(topic: str, key: str, catch_all: str) -> str:
    """Return a message's MQTT topic name: its key, below the topic's name unless it begins with that."""
    level, key = topic.rpartition("/")[2], key.translate(_ESCAPES)
    if not key:
        return level
    return key if level in (catch_all, first_level(key)) else f"{level}/{key}"


class FilterTree[Value]:
    """A trie of filters. The cost of a match does not grow with the number of filters that do not match."""

    __slots__ = ("_children", "_values")

    def __init__(self) -> None:
        self._children: dict[str, FilterTree[Value]] = {}
        self._values: dict[Value, None] = {}

    def add(self, pattern: str, value: Value) -> None:
        """Add a value under a filter."""
        node = self
        for level in pattern.split("/"):
            node = node._children.setdefault(level, FilterTree())
        node._values[value] = None

    def remove(self, pattern: str, value: Value) -> None:
        """Remove a value that was added."""
        level, separator, rest = pattern.partition("/")
        child = self._children[level]
        if separator:
            child.remove(rest, value)
        else:
            del child._values[value]
        if not child._values and not child._children:
            del self._children[level]

    def match(self, name: str) -> list[Value]:
        """Return the values of all filters that match a name."""
        nodes, ends = [self], []
        for depth, level in enumerate(name.split("/")):
            steps = [level]
            if depth or not level.startswith("$"):  # [MQTT-4.7.2-1]
                steps.append("+")
                ends += [node._children["#"] for node in nodes if "#" in node._children]
            nodes = [node._children[step] for node in nodes for step in steps if step in node._children]
            if not nodes:
                break
        ends += [node._children["#"] for node in nodes if "#" in node._children]
        return [value for node in (*ends, *nodes) for value in node._values]


def tree_of(pattern: str) -> FilterTree[bool]:
    """Return a tree with one filter."""
    tree = FilterTree[bool]()
    tree.add(pattern, True)
    return tree
