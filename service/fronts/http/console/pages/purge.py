"""The action that removes a topic's messages, and keeps the topic."""

from functools import partial

from tallymq._base.formats import counted, time_text
from tallymq._shared.purges import PurgePlan, plan_purge, plan_purge_again, purge_parts, remarks_on
from tallymq.proto import admin_pb2 as pb
from tallymq.proto import parsing
from tallymq.service.fronts.http.console.actions import Progress
from tallymq.service.fronts.http.console.pages.topics import get_topic
from tallymq.service.fronts.http.console.visit import ROWS, Action, Done, Field, Page, Prompt, Visit, invalid, url

_DELAYED = "Purge delayed messages instead"
_FIELDS = (
    Field("before", "Before", help="Such as 2h ago, or 2031-05-06T07:08Z. Empty for all messages."),
    Field("delayed", _DELAYED, help="They are selected by when they were published.", kind="checkbox"),
    Field("since", "Since", help="Only for delayed messages."),
)


def _times(visit: Visit) -> tuple[int, int]:
    return visit.parsed("before", parsing.moment, 0), visit.parsed("since", parsing.moment, 0)


def _noun(visit: Visit) -> str:
    return "delayed message" if visit.text("delayed") else "message"


async def _ask(visit: Visit) -> Prompt:
    topic = (await get_topic(visit)).topic
    title, back = f"Purge {topic.name}", url("topic", name=topic.name)
    if not visit.text("preview"):
        return Prompt(title, "Show the plan", back, fields=_FIELDS, hidden=visit.kept("name"), is_preview=True)
    before_ms, since_ms = _times(visit)
    call = partial(visit.admin.purge_topic, principal=visit.principal)
    if visit.text("topic_id") == str(topic.id):
        plan = await plan_purge_again(call, topic, _requests(visit))
    else:
        plan = await plan_purge(call, topic, before_ms, since_ms, delayed=bool(visit.text("delayed")))
    if not plan.requests:
        raise invalid(f"There is nothing to purge: {topic.name} has no such {_noun(visit)}.")
    # Relative times and each queue's end are fixed now, so that the purge removes only what the plan has counted.
    fixed = {
        "before": time_text(before_ms) or "",
        "since": time_text(since_ms) or "",
        "topic_id": str(topic.id),
        "places": " ".join(f"{each.queue}:{each.after.hex()}" for each in plan.requests),
    }
    fields = [Field("confirm", f"Type {topic.name} to confirm", required=True)]
    hidden = visit.kept("name", "preview", "delayed") | fixed
    lines = _lines(visit, plan, before_ms, since_ms)
    return Prompt(title, "Purge topic", back, lines, fields, hidden, is_destructive=True, impact=plan.impact)


def _lines(visit: Visit, plan: PurgePlan, before_ms: int, since_ms: int) -> list[str]:
    purge = plan.preview
    bounds = [f"{word} {time_text(ms)}" for word, ms in (("since", since_ms), ("before", before_ms)) if ms]
    period = f", from {' and '.join(bounds)}," if bounds else ""
    losses = [(group, count) for group, count in purge.groups.items() if count]
    lines = [f"{counted(purge.messages, _noun(visit))} of {purge.topic}{period} will be deleted for good."]
    lines += [f"Group {group} loses {counted(count, 'unfinished message')}." for group, count in losses[:ROWS]]
    if len(losses) > ROWS:
        lines.append(f"Unfinished messages are also lost by {counted(len(losses) - ROWS, 'further group')}.")
    lines += remarks_on(purge, f'"{_DELAYED}"')
    lines.append("Messages that arrive after these stay. So do the topic's groups, grants and dead letters.")
    lines.append("A purge is not mirrored: purge a mirrored topic at each site.")
    return lines


def _requests(visit: Visit) -> list[pb.PurgeTopicRequest]:
    before_ms, since_ms = _times(visit)

    def request_of(text: str) -> pb.PurgeTopicRequest:
        queue, _, place = text.partition(":")
        return pb.PurgeTopicRequest(
            topic=visit.text("name"),
            queue=parsing.count(queue, 2**16),
            delayed=bool(visit.text("delayed")),
            before_time_ms=before_ms,
            since_time_ms=since_ms,
            after=parsing.place(place),
        )

    requests = visit.parsed("places", lambda text: [request_of(each) for each in text.split()], None)
    if not requests or not all(each.after for each in requests):
        raise invalid("Look at the plan first.")
    return requests


async def _run(visit: Visit) -> Done:
    name, requests = visit.text("name"), _requests(visit)
    visit.confirm_name(name)
    progress = Progress(_noun(visit))
    with progress.reported():
        is_complete = await _purge(visit, requests, progress)
    return progress.done(url("topic", name=name), f"Purged {progress}.", is_complete=is_complete)


async def _purge(visit: Visit, requests: list[pb.PurgeTopicRequest], progress: Progress) -> bool:
    """Return whether the time was enough."""
    for request in requests:
        async for reply in purge_parts(partial(visit.admin.purge_topic, principal=visit.principal), request):
            progress.count += reply.messages
            if progress.must_stop:
                return not reply.next and request is requests[-1]
    return True


ROUTES: tuple[Page | Action, ...] = (Action("topic/purge", "topics", _ask, _run),)
