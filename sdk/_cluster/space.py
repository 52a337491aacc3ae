"""What health says about the contents of a full disk."""

from __future__ import annotations

from tallymq._base.formats import duration_text, size_text
from tallymq.proto import admin_pb2 as admin

FREE_SPACE = (
    "Free disk space: stop the flood, then purge or delete a topic, or enlarge the disk. Writes resume by themselves: "
    "docs/runbooks/full-disk.md."
)


def is_full(report: admin.NodeReport) -> bool:
    """Return whether a node rejects writes for lack of space. Every release has these words in that error."""
    return "is nearly full" in report.refusal


def contents(report: admin.NodeReport) -> str:
    """Return sentences about a node's log and largest topics, each after a space."""
    text = f" Its log takes {size_text(report.log_bytes)}." if report.log_bytes else ""
    if report.largest_topics:
        text += f" Its largest topics: {'; '.join(map(_topic_text, report.largest_topics))}."
    return text


def _topic_text(space: admin.TopicSpace) -> str:
    holders = [f"retention {duration_text(space.retention_ms)}" if space.retention_ms else "no time limit"]
    if space.slowest_group:
        holders.append(f"group {space.slowest_group} holds {space.unfinished:,} messages")
    if space.delayed:
        holders.append(f"{space.delayed:,} delayed")
    if space.in_doubt:
        holders.append(f"{space.in_doubt:,} in doubt")
    return f"{space.topic}, {size_text(space.size_bytes)} ({', '.join(holders)})"
