"""What the command line and the console say about a change of a consumer group."""

from __future__ import annotations

from collections.abc import Sequence

TOPICS_NAMED_MAX = 5


def other_pauses(resumed_topic: str, paused_topics: Sequence[str], *, is_group_paused: bool) -> str:
    """Return a sentence about the pauses that outlast a resume on one topic or, for "", of the whole group."""
    if resumed_topic:
        return "The whole group stays paused, and gets nothing until you resume that too." if is_group_paused else ""
    if not paused_topics:
        return ""
    named = ", ".join(paused_topics[:TOPICS_NAMED_MAX])
    if len(paused_topics) > TOPICS_NAMED_MAX:
        named += f" and {len(paused_topics) - TOPICS_NAMED_MAX:,} more"
    return f"The group stays paused on {named}, until you resume it there too."
