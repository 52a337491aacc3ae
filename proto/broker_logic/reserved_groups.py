"""Reserved producer groups: one per topic for RocketMQ's gRPC producers, and one per group of its remoting producers.

No valid name contains their suffixes, so no other client can prepare in one or get its checks. The SDK would find no
marker row for such a transaction, and roll it back.
"""

from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.validation import NAME_BYTES_MAX, check_name

SUFFIX = "%rocketmq"
REMOTING_SUFFIX = "%remoting"
"""Follows the name that the producers gave their group. The grants for that name apply."""


def reserved_group(topic: str) -> str:
    """Return the name of a topic's reserved group."""
    return topic + SUFFIX


def is_reserved(group: str) -> bool:
    """Return whether a producer group is one of RocketMQ's clients."""
    return group.endswith((SUFFIX, REMOTING_SUFFIX))


def topic_of_reserved(group: str) -> str:
    """Return the topic of a reserved group, or "" for any other group."""
    return group.removesuffix(SUFFIX) if group.endswith(SUFFIX) else ""


def check_producer_group(group: str, may_be_reserved: bool) -> None:
    """Reject a missing or invalid producer group."""
    if may_be_reserved and is_reserved(group):
        if len(group) > NAME_BYTES_MAX:
            raise Refused(Error.ILLEGAL_NAME, "producer_group")
        group = group.rpartition("%")[0]
    check_name(group, "producer_group")
