"""What a survey says about groups that make no progress. A notice is a check, a subject, a message and an action."""

from collections.abc import Iterator, Sequence

from tallymq._base.formats import counted, duration_text
from tallymq._shared.cluster.setup import Notice
from tallymq._shared.cluster.survey import Survey
from tallymq.proto import admin_pb2 as admin

NAMED_MAX = 5
PAUSED_MS_MAX = 86_400_000
"""A pause is planned, but one that has kept a message for this long may be forgotten."""


def stalled_groups(cluster_view: Survey) -> Sequence[admin.StalledConsumers]:
    """Return the groups that have due messages and consumers on a topic, but have acknowledged none for a minute."""
    return _metadata_report(cluster_view).stalled_consumers


def unread_topics(cluster_view: Survey) -> Sequence[admin.UnreadTopic]:
    """Return the topics with unfinished messages of groups whose consumers all read other topics."""
    return _metadata_report(cluster_view).unread_topics


def stall_notices(cluster_view: Survey) -> Iterator[Notice]:
    """Yield the notices. None is a problem, because the cluster works, and a slow handler may be right."""
    yield from _stalled(stalled_groups(cluster_view))
    yield from _unread(unread_topics(cluster_view))
    yield from _paused(_metadata_report(cluster_view).group_lags)


def _metadata_report(cluster_view: Survey) -> admin.NodeReport:
    leader = cluster_view.leader(0)
    return leader[0].report if leader else admin.NodeReport()


def _others(number: int, count: int) -> str:
    """Return what the last named one of `count` findings says about the rest."""
    return f" Others like it: {count - NAMED_MAX:,}." if number == NAMED_MAX < count else ""


def _stalled(stalled: Sequence[admin.StalledConsumers]) -> Iterator[Notice]:
    for number, each in enumerate(stalled[:NAMED_MAX], start=1):
        duration = duration_text(each.duration_ms // 1_000 * 1_000)
        message = (
            f"On {each.topic}, group {each.group} has due messages and consumers, "
            f"but has acknowledged nothing for {duration}."
        )
        if each.other_topics:
            message += f" It has also stalled on {', '.join(each.other_topics)}."
        message += _others(number, len(stalled))
        action = f"See `tallymq group unfinished {each.group}`."
        if each.error:
            message += f" Its last error on {each.topic}: {each.error.rstrip('.')}."
            action += (
                f" Fix the cause, then wait for the next try, or run `tallymq group retry {each.group}`, "
                "which uses an attempt of each waiting message."
            )
            # A consumer reports no error while its database is down, so this one may be older.
            action += " If the attempts no longer grow, the handler's database may be down: read the consumers' log."
        else:
            action += (
                " If it shows no error, the handler is slow or its database is down: read the consumers' log."
                f" If it may take that long, say so: `tallymq group update {each.group} --topic {each.topic} "
                "--lease DURATION`."
            )
        yield "groups", each.group, message, action


def _unread(unread: Sequence[admin.UnreadTopic]) -> Iterator[Notice]:
    for number, each in enumerate(unread[:NAMED_MAX], start=1):
        duration = duration_text(each.duration_ms // 1_000 * 1_000)
        message = (
            f"Group {each.group} has consumers, but has had none on {each.topic} for {duration}. "
            f"Retention keeps its unfinished messages there.{_others(number, len(unread))}"
        )
        action = (
            f"Start a consumer of {each.topic} in this group, or give the topic up if the group no longer needs it: "
            f"`tallymq group leave {each.group} {each.topic}`."
        )
        yield "groups", each.group, message, action


def _paused(lags: Sequence[admin.GroupLag]) -> Iterator[Notice]:
    if paused := [lag for lag in lags if lag.paused and lag.age_ms > PAUSED_MS_MAX]:
        first = max(paused, key=lambda lag: lag.age_ms)
        others = f" Others like it: {len(paused) - 1:,}." if len(paused) > 1 else ""
        message = (
            f"Group {first.group} is paused, and keeps {counted(first.messages, 'message')} of {first.topic}, "
            f"the oldest for {duration_text(first.age_ms // 1_000 * 1_000)}.{others}"
        )
        action = f"If the pause is over, run `tallymq group resume {first.group}`, with --topic if it has one."
        yield "groups", first.group, message, action
