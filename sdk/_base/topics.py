"""Validates the options of a new topic."""

from typing import Literal

from tallymq._base.records import check_name
from tallymq._base.settings import check_count
from tallymq.exceptions import ConfigurationError
from tallymq.proto import admin_pb2 as pb
from tallymq.types import Duration, duration_ms

QUEUES_MAX = 1_024
RETENTION_BYTES_MAX = 1 << 62


def topic_request(
    name: str,
    queues: int | None = None,
    order: Literal["key"] | None = None,
    priority: bool = False,
    retention: Duration | None = None,
    retention_bytes: int | None = None,
    dedup_window: Duration | None = None,
    spread: bool = False,
    beside: str | None = None,
) -> pb.CreateTopicRequest:
    """Return the request that creates a topic. Raises ConfigurationError, IllegalName."""
    check_name(name, "Topic")
    if queues is not None:
        check_count("queues", queues, 1, QUEUES_MAX)
    if priority and order:
        raise ConfigurationError("A topic with priorities cannot be ordered by key.")
    if order not in (None, "key"):
        raise ConfigurationError(f'order is None or "key", not {order!r}.')
    if beside is not None:
        check_name(beside, "Topic")
        if beside == name:
            raise ConfigurationError(f"Topic {name!r} cannot be beside itself.")
        if spread:
            raise ConfigurationError("beside cannot be combined with spread: the other topic decides the shards.")
    settings = pb.TopicSettings(order=pb.TOPIC_ORDER_KEY if order else pb.TOPIC_ORDER_NONE, priority=bool(priority))
    if retention is not None:
        settings.retention_ms = duration_ms("retention", retention)
    if retention_bytes is not None:
        check_count("retention_bytes", retention_bytes, 1, RETENTION_BYTES_MAX)
        settings.retention_bytes = retention_bytes
    if dedup_window is not None:
        settings.dedup_window_ms = duration_ms("dedup_window", dedup_window)
    return pb.CreateTopicRequest(name=name, queue_count=queues, settings=settings, spread=bool(spread), beside=beside)


def not_beside(request: pb.CreateTopicRequest) -> str:
    """Return the warning for a topic that does not lie where the request asked."""
    return (
        f"Topic {request.name!r} is not known to be beside {request.beside!r}, so a transaction with both may cost "
        "more. An existing topic never moves. `tallymq topic show` lists the shard of each queue."
    )
