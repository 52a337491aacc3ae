"""Reserved producer groups: one per topic, for RocketMQ's producers, which have no group of their own.

No valid name contains the suffix, so a client that names its group can neither prepare in one nor get its checks.
"""

from __future__ import annotations

from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.validation import NAME_BYTES_MAX, check_name

SUFFIX = "%rocketmq"


def reserved_group(topic: str) -> str:
    """Return the name of a topic's reserved group."""
    return topic + SUFFIX


def topic_of_reserved(group: str) -> str:
    """Return the topic of a reserved group, or "" for any other group."""
    return group.removesuffix(SUFFIX) if group.endswith(SUFFIX) else ""


def check_producer_group(group: str, may_be_reserved: bool) -> None:
    """Reject a missing or invalid producer group."""
    if may_be_reserved and group.endswith(SUFFIX):
        if len(group) > NAME_BYTES_MAX:
            raise Refused(Error.ILLEGAL_NAME, "producer_group")
        group = group.removesuffix(SUFFIX)
    check_name(group, "producer_group")
