"""What health says about the contents of a full disk."""

from __future__ import annotations

from tallymq._base.formats import counted, duration_text, size_text
from tallymq.proto import admin_pb2 as admin

FREE_SPACE = (
    "Free disk space: stop the flood, then purge or delete a topic, or enlarge the disk. The space returns about a "
    "minute later, and writes resume by themselves: docs/runbooks/full-disk.md."
)
NO_LARGE_TOPIC = (
    "No topic is large enough for a purge to help. If you have just purged or deleted one, wait a minute. Otherwise "
    "look for other files, a running backup, dead letters and transactions in doubt, or enlarge the disk: "
    "docs/runbooks/full-disk.md."
)
LARGE_TOPIC_PART = 100
"""A topic is worth naming from 1/N of `free_bytes_min` on, which is 5 MiB by default."""


def is_full(report: admin.NodeReport) -> bool:
    """Return whether a node rejects writes for lack of space. Every release has these words in that error."""
    return "is nearly full" in report.refusal


def contents(report: admin.NodeReport) -> str:
    """Return sentences about a node's log, state and largest topics, each after a space."""
    text = f" Its log takes {size_text(report.log_bytes)}." if report.log_bytes else ""
    if report.state_bytes:
        text += f" Its state takes {size_text(report.state_bytes)}."
    # A size may leave out the messages in doubt.
    if topics := [each for each in report.largest_topics if each.in_doubt or _is_large(each, report)]:
        text += f" Its largest topics: {'; '.join(map(_topic_text, topics))}."
    return text


def space_advice(report: admin.NodeReport) -> str:
    """Return what to do about a disk that is full, or nearly so."""
    # A caller without a grant gets neither the topics nor the size of the state.
    knows_topics = bool(report.largest_topics) or report.HasField("state_bytes")
    has_large_topic = any(_is_large(each, report) for each in report.largest_topics)
    return NO_LARGE_TOPIC if knows_topics and not has_large_topic else FREE_SPACE


def _is_large(space: admin.TopicSpace, report: admin.NodeReport) -> bool:
    return space.size_bytes >= report.free_bytes_min // LARGE_TOPIC_PART


def _topic_text(space: admin.TopicSpace) -> str:
    holders = [f"retention {duration_text(space.retention_ms)}" if space.retention_ms else "no time limit"]
    if space.slowest_group:
        holders.append(f"group {space.slowest_group} holds {counted(space.unfinished, 'message')}")
    if space.delayed:
        holders.append(f"{space.delayed:,} delayed")
    if space.in_doubt:
        holders.append(f"{space.in_doubt:,} in doubt")
    return f"{space.topic}, {size_text(space.size_bytes)} ({', '.join(holders)})"
