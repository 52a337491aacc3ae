"""What health says about the contents of a full disk, and which command frees them.

`unreceived` are the topics without groups that keep messages beyond their retention, because nobody has read them.
"""

from collections.abc import Container

from tallymq._base.formats import counted, duration_text, size_text
from tallymq.proto import admin_pb2 as admin

AFTERWARDS = "The space returns about a minute later, and writes resume by themselves: docs/runbooks/full-disk.md."
TOPICS_UNKNOWN = (
    "Enlarge the disk, or have an administrator run `tallymq cluster health`, which then says what takes the space: "
    "docs/runbooks/full-disk.md."
)
NO_LARGE_TOPIC = (
    "No topic is large enough for a purge to help. If you have just freed one, wait a minute. Otherwise look for other "
    "files, a running backup and transactions in doubt, or enlarge the disk: docs/runbooks/full-disk.md."
)
LARGE_TOPIC_PART = 100
"""A topic is worth naming from 1/N of `free_bytes_min` on, which is 5 MiB by default."""


def is_full(report: admin.NodeReport) -> bool:
    """Return whether a node rejects writes for lack of space. Every release has these words in that error."""
    return "is nearly full" in report.refusal


def contents(report: admin.NodeReport, unreceived: Container[str]) -> str:
    """Return sentences about a node's log, state and largest topics, each after a space."""
    text = f" Its log takes {size_text(report.log_bytes)}." if report.log_bytes else ""
    if report.state_bytes:
        text += f" Its state takes {size_text(report.state_bytes)}."
    # A size may leave out the messages in doubt.
    if topics := [each for each in report.largest_topics if each.in_doubt or _is_large(each, report)]:
        text += f" Its largest topics: {'; '.join(_topic_text(each, unreceived) for each in topics)}."
    return text


def space_advice(report: admin.NodeReport, unreceived: Container[str]) -> str:
    """Return what to do about a disk that is full, or nearly so."""
    # A caller without a grant gets neither the topics nor the size of the state.
    if not report.largest_topics and not report.HasField("state_bytes"):
        return TOPICS_UNKNOWN
    if not report.largest_topics or not _is_large(report.largest_topics[0], report):
        return NO_LARGE_TOPIC
    return f"{_freeing(report.largest_topics[0], unreceived)} Or enlarge the disk. {AFTERWARDS}"


def _freeing(space: admin.TopicSpace, unreceived: Container[str]) -> str:
    """Return how to free the larger part of a topic's space."""
    topic = space.topic
    if 2 * space.dead_letter_bytes >= space.size_bytes:
        return _freeing_dead_letters(space)
    if 2 * space.outside_queues_bytes > space.size_bytes:
        if space.delayed and space.delayed >= space.in_doubt:
            return f"If the delayed messages of {topic} can go, run `tallymq topic purge {topic} --delayed`."
        if space.in_doubt:
            return f"A purge leaves the transactions in doubt of {topic}: see `tallymq transaction list --in-doubt`."
        if space.dead_letters:
            # Several groups have dead letters, and none of them has most.
            return _freeing_dead_letters(space)
    if topic in unreceived:
        return (
            f"Start the receiver of {topic}. If none will come, run `tallymq topic update {topic} --retention 7d`, "
            "which deletes the older messages."
        )
    advice = f"Stop the flood. If the messages of {topic} can go, run `tallymq topic purge {topic}`."
    if group := space.slowest_group:
        advice += f" If group {group} is abandoned, also run `tallymq group leave {group} {topic}`."
    return advice


def _freeing_dead_letters(space: admin.TopicSpace) -> str:
    topic = space.topic
    advice = (
        f"Dead letters keep the space of {topic}, and a purge leaves them. If they can go, run "
        f"`tallymq dead-letter delete {space.dead_letter_group} {topic}`."
    )
    if 2 * space.outside_queues_bytes < space.dead_letter_bytes:
        advice += f" The topic still has their messages, so then run `tallymq topic purge {topic}`."
    return advice


def _is_large(space: admin.TopicSpace, report: admin.NodeReport) -> bool:
    return space.size_bytes >= report.free_bytes_min // LARGE_TOPIC_PART


def _topic_text(space: admin.TopicSpace, unreceived: Container[str]) -> str:
    holders = [f"retention {duration_text(space.retention_ms)}" if space.retention_ms else "no time limit"]
    if space.topic in unreceived:
        holders.append("older messages wait for a receiver")
    if space.slowest_group:
        holders.append(f"group {space.slowest_group} holds {counted(space.unfinished, 'message')}")
    if space.dead_letters:
        letters = counted(space.dead_letters, "dead letter")
        holders.append(f"group {space.dead_letter_group} has {letters} of {size_text(space.dead_letter_bytes)}")
    if space.delayed:
        holders.append(f"{space.delayed:,} delayed")
    if space.in_doubt:
        holders.append(f"{space.in_doubt:,} in doubt")
    return f"{space.topic}, {size_text(space.size_bytes)} ({', '.join(holders)})"
