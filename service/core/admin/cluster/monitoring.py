"""Report this node's last hour, and the flow of messages from producer groups through topics to consumer groups.

Each node counts the shards that it leads. For the whole cluster, a client asks every node and adds up the answers.
"""

import os
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from msgspec import Struct

from tallymq.proto.broker_logic.validation import check_range
from tallymq.raftlog.storage.disk import total_bytes
from tallymq.service.core.access.authorizer import Principal

INTERVAL_MS = 10_000
SAMPLES_MAX = 360


class Sample(Struct, frozen=True, omit_defaults=True):
    """One interval. The fields are those of `HistorySample` in proto/admin.proto."""

    time_ms: int
    interval_ms: int
    stored: int = 0
    prepared: int = 0
    stored_bytes: int = 0
    acknowledged: int = 0
    failed: int = 0
    write_p50_us: int = 0
    write_p99_us: int = 0
    in_doubt: int = 0
    dead_letters: int = 0
    lag_messages: int = 0
    lag_ms: int = 0
    free_bytes: int = 0
    log_bytes: int = 0
    cpu_ms: int = 0
    loop_cpu_ms: int = 0
    has_lags: bool = False
    is_partial: bool = False


@dataclass(frozen=True)
class History:
    """A node's samples, oldest first, and the size of its machine."""

    node: str
    samples: list[Sample]
    cores: int
    disk_bytes: int


@dataclass(frozen=True)
class ProducerFlow:
    """Messages from a producer group to a topic. The group is empty for publishers that name none."""

    group: str
    topic: str
    stored_per_minute: int


@dataclass(frozen=True)
class ConsumerFlow:
    """Messages from a topic to a consumer group."""

    group: str
    topic: str
    acknowledged_per_minute: int
    failed_per_minute: int
    dead_letters: int


@dataclass(frozen=True)
class Flows:
    """The flows through the shards that this node leads."""

    node: str
    producers: list[ProducerFlow]
    consumers: list[ConsumerFlow]
    is_partial: bool = False
    """Whether it has yet to count the dead letters of a shard that it has taken over."""


class MonitoringAdmin:
    """History and flow use cases. `samples` and `flows` are the monitor's."""

    def __init__(self, node: str, data: Path, samples: deque[Sample], flows: Callable[[], Flows]) -> None:
        self._samples = samples
        self._flows = flows
        self._node = node
        self._data = data

    async def get_history(self, principal: Principal, limit: int = 0) -> History:
        """Return the latest `limit` samples (default: all). They are kept in memory, so a restart discards them."""
        check_range(limit, 1, SAMPLES_MAX, "limit", zero=True)
        cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
        disk_bytes = total_bytes(self._data) if self._data.is_dir() else 0
        return History(self._node, list(self._samples)[-limit:], cores, disk_bytes)

    async def get_flows(self, principal: Principal) -> Flows:
        """Return the rates of about the last half minute."""
        return self._flows()
