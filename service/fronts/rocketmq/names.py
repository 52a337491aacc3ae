"""Converts RocketMQ's resources to names: `orders` in the namespace `acme` is `acme/orders`."""

import re

from tallymq.proto import rocketmq_pb2 as pb
from tallymq.service.fronts.rocketmq.status import Rejected

DEAD_LETTERS = "%DLQ%"
"""Followed by a consumer group, it names a topic that holds the group's dead letters."""
TOPIC_LENGTH_MAX = 127
GROUP_LENGTH_MAX = 255
NAMESPACE_LENGTH_MAX = 100

_NAME = re.compile(r"(?!%RETRY%|%DLQ%)[A-Za-z0-9._%|-]+")


class Names:
    """The names in one call. `namespace` comes from its metadata, and applies to resources without their own."""

    def __init__(self, namespace: str) -> None:
        self._namespace = namespace

    def topic(self, given: pb.Resource) -> str:
        """Return the name of a topic. Raises Rejected."""
        return self._name(given, given.name, pb.ILLEGAL_TOPIC, "topic", TOPIC_LENGTH_MAX)

    def group(self, given: pb.Resource) -> str:
        """Return the name of a consumer group. Raises Rejected."""
        return self._name(given, given.name, pb.ILLEGAL_CONSUMER_GROUP, "consumer group", GROUP_LENGTH_MAX)

    def dead_letter_group(self, topic: pb.Resource) -> str:
        """Return the group whose dead letters a topic stands for, or "" for an ordinary topic. Raises Rejected."""
        if not topic.name.startswith(DEAD_LETTERS):
            return ""
        name = topic.name.removeprefix(DEAD_LETTERS)
        return self._name(topic, name, pb.ILLEGAL_TOPIC, f"group after {DEAD_LETTERS}", GROUP_LENGTH_MAX)

    def _name(self, given: pb.Resource, name: str, code: pb.Code, kind: str, length_max: int) -> str:
        _check(name, code, kind, length_max)
        namespace = given.resource_namespace or self._namespace
        if not namespace:
            return escaped(name)
        _check(namespace, code, "namespace", NAMESPACE_LENGTH_MAX)
        return escaped(f"{namespace}/{name}")


def escaped(name: str) -> str:
    """Replace the characters that only RocketMQ allows. Its names have no dots, so no two get the same result."""
    return name.replace("%", ".x25").replace("|", ".x7C")


def unescaped(name: str) -> str:
    """Undo `escaped`."""
    return name.replace(".x25", "%").replace(".x7C", "|")


def resource_of(name: str) -> pb.Resource:
    """Return the resource for a topic's name."""
    namespace, _, own = unescaped(name).rpartition("/")
    return pb.Resource(resource_namespace=namespace, name=own)


def _check(name: str, code: pb.Code, kind: str, length_max: int) -> None:
    if len(name) > length_max or not _NAME.fullmatch(name):
        raise Rejected(code, f"The {kind} must have 1 to {length_max} of A-Z a-z 0-9 . _ - % |, and no system prefix.")
