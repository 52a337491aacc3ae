"""A group's lag, as the CLI and the console show it."""

from collections.abc import Mapping, Sequence

from tallymq._base.formats import duration_text
from tallymq.proto import admin_pb2 as admin


def in_seconds(duration_ms: int) -> str:
    """Return a duration for people, rounded to seconds unless it is shorter."""
    return duration_text(round(duration_ms, -3) or duration_ms)


def lag_item(lags: Sequence[admin.GroupLag]) -> dict[str, object]:
    """Return the lag on one or more topics as `-o json` prints it. Without any, the figures are unknown."""
    is_known = bool(lags) and all(lag.HasField("drain_ms") for lag in lags)
    return {
        "lag": sum(lag.messages for lag in lags) if lags else None,
        "lag_bytes": sum(lag.record_bytes for lag in lags) if lags else None,
        "lag_ms": max((lag.age_ms for lag in lags), default=None),
        "drain_ms": max(lag.drain_ms for lag in lags) if is_known else None,
        "not_draining": any(lag.not_draining for lag in lags),
    }


def with_drain_text(item: Mapping[str, object]) -> dict[str, object]:
    """Return a lag with `drain_text`, which says when it will be gone."""
    if item["not_draining"]:
        return {**item, "drain_text": "not draining"}
    if not item["lag"]:
        return {**item, "drain_text": None}
    drain_ms = item["drain_ms"]
    return {**item, "drain_text": in_seconds(drain_ms) if isinstance(drain_ms, int) else "not known yet"}
