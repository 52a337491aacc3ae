"""What the command line and the console say about a change of a consumer group."""

from collections.abc import Sequence

from tallymq._base.formats import counted
from tallymq._shared.impacts import Impact

TOPICS_NAMED_MAX = 5
REAPPLIED_SENDS = (
    "What their handlers publish keeps its ids, so the next inbox skips it, even if its body has changed. A Python "
    "handler that starts a saga, or publishes with `batch=`, is rolled back, with a dead letter `repair held`."
)
WITHOUT_REAPPLY = (
    "An inbox applies only the messages that it has no row for. If its database has lost commits, and the handler "
    "sets a state, apply all of them again (--reapply), or that state may go back."
)
RANGE_EFFECTS = (
    "The group stays where it is. The range's finished messages come after those that are in the topic now.",
    "Dead letters of the range that were deleted are delivered again too. Those that are still listed stay there.",
)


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


def trimmed_warning(group: str, topic: str, to: str) -> str:
    """Return the warning for a reset to a time from which messages may be gone."""
    return (
        f"Topic {topic} no longer reaches back to {to}: retention or a purge has removed messages. Group {group} gets "
        "only those that are left."
    )


def reset_impact(basis: object, replayed: int, skipped: int, dead_letters: int) -> Impact:
    """Return the impact of a reset. Its position is fixed, so only a consumer that goes on raises a count by itself."""
    return Impact(basis, {"skipped messages": skipped}, {"replayed messages": replayed, "dead letters": dead_letters})


def reset_effects(replayed: int, skipped: int, dead_letters: int, *, has_filter: bool = False) -> list[str]:
    """Return what a reset's counts mean. `dead_letters` are those on the queues where the group goes back."""
    effects = []
    if has_filter and replayed:
        effects.append("The count includes the messages that the group's filter leaves out.")
    if dead_letters:
        effects.append(
            f"Up to {counted(dead_letters, 'dead letter')} will leave the list: each one from the position on is "
            "delivered again."
        )
    if replayed:
        effects.append(
            "Dead letters that were deleted are delivered again too. A message that was redriven comes once more for "
            "each redrive."
        )
    if skipped:
        effects.append("Skipped messages count as done. Only another reset, within the retention, brings them back.")
    return effects
