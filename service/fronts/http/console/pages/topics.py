"""Topics: the list, one topic with its queues, and their changes."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from tallymq._base.records import PRIORITY_MAX
from tallymq._shared.deletions import topic_deletion
from tallymq._shared.purges import PurgePlan, plan_purge
from tallymq._shared.slips import slips_of
from tallymq._shared.topic_changes import Shape, TopicChange
from tallymq.proto import admin_pb2 as pb
from tallymq.proto import parsing
from tallymq.proto.broker_logic.validation import QUEUE_COUNT_MAX
from tallymq.service.core.access.policy import tenant_of
from tallymq.service.core.errors import Error, Refused, ignoring
from tallymq.service.fronts.http.console.activity import get_rates
from tallymq.service.fronts.http.console.listing import named_page
from tallymq.service.fronts.http.console.settings import DURATION, RATE_LIMIT, SIZE_LIMIT, Kind, Setting, SettingsForm
from tallymq.service.fronts.http.console.survey import survey
from tallymq.service.fronts.http.console.visit import (
    ROWS,
    Action,
    Done,
    Field,
    Page,
    Prompt,
    View,
    Visit,
    deletion_prompt,
    url,
)

COUNTED_QUEUES_MAX = 64
"""The list leaves out the figures of topics with more queues."""
COUNT_S_MAX = 3.0
"""How long a plan counts what a shorter retention or a deletion removes."""
CLASSES = {"normal": pb.TOPIC_CLASS_NORMAL, "critical": pb.TOPIC_CLASS_CRITICAL, "bulk": pb.TOPIC_CLASS_BULK}


class Totals(NamedTuple):
    """The sums over a topic's queues."""

    messages: int
    size_bytes: int
    in_doubt: int
    delayed: int
    held: int


def _totals(queues: Sequence[pb.Queue]) -> Totals:
    rows = [
        (q.next_offset - q.first_offset - q.redriven, q.record_bytes + q.delayed_bytes, q.in_doubt, q.delayed, q.held)
        for q in queues
    ]
    return Totals(*map(sum, zip((0, 0, 0, 0, 0), *rows, strict=True)))


async def get_topic(visit: Visit, argument: str = "name") -> pb.GetTopicReply:
    """Return the topic that an argument names."""
    return await visit.admin.get_topic(pb.GetTopicRequest(name=visit.text(argument)), visit.principal)


async def _list(visit: Visit) -> View:
    async def fetch(after: str, limit: int) -> Sequence[pb.Topic]:
        return (await visit.admin.list_topics(pb.ListTopicsRequest(after=after, limit=limit), visit.principal)).topics

    async def totals_of(topic: pb.Topic) -> Totals | None:
        with suppress(Refused):
            if len(topic.queue_shards) <= COUNTED_QUEUES_MAX:
                reply = await visit.admin.get_topic(pb.GetTopicRequest(name=topic.name), visit.principal)
                return None if reply.missing_shards else _totals(reply.topic.queues)
        return None

    topics, after = await named_page(visit, fetch)
    totals = await asyncio.gather(*map(totals_of, topics))
    return View("topics.html", {"rows": list(zip(topics, totals, strict=True)), "after": after})


async def _show(visit: Visit) -> View:
    reply, first = await get_topic(visit), visit.number("first")
    shown = {"totals": _totals(reply.topic.queues), "first": first, "end": first + ROWS}
    rates = await get_rates(visit, await survey(visit)) if visit.may("describe") else None
    return View("topic.html", {"reply": reply, "topic": reply.topic, "rates": rates, **shown})


async def _ask_create(_visit: Visit) -> Prompt:
    kinds = {"": "As published", "key": "In order for each key", "priority": "By priority"}
    retention = "Such as 12h or 30d. Empty for 7d, which also keeps a transaction's message until somebody has read it."
    fields = (
        Field("name", "Name", help="A tenant's topics are named TENANT/NAME.", required=True),
        Field("queues", "Queues", help="Empty for the default. You can add queues later, but not remove them."),
        Field("retention", "Retention", help=retention),
        Field("order", "Delivery order", help="It cannot be changed later.", choices=kinds),
        Field("spread", "Spread the queues over the shards", help="For a load too heavy for one.", kind="checkbox"),
        Field("beside", "Beside", help="A topic whose shards it shares, which makes transactions with both cheaper."),
    )
    return Prompt("Create a topic", "Create topic", url("topics"), fields=fields)


async def _create(visit: Visit) -> Done:
    name, order = visit.text("name"), visit.text("order")
    settings = pb.TopicSettings(
        retention_ms=visit.parsed("retention", _retention, 0),
        order=pb.TOPIC_ORDER_KEY if order == "key" else pb.TOPIC_ORDER_NONE,
        priority=order == "priority",
    )
    request = pb.CreateTopicRequest(
        name=name,
        queue_count=visit.parsed("queues", _queue_count, 0),
        settings=settings,
        spread=bool(visit.text("spread")),
        beside=visit.text("beside"),
    )
    # CreateTopic succeeds for an existing topic, and leaves its settings as they are.
    with ignoring(Error.UNKNOWN_TOPIC):
        await get_topic(visit)
        raise _exists(name)
    reply = await visit.admin.create_topic(request, visit.principal)
    if settings.retention_ms not in (0, reply.topic.settings.retention_ms):
        raise _exists(name)
    if request.beside and not reply.is_beside:
        return Done(url("topic", name=name), f"Topic {name} is ready, but not beside {request.beside}.", "warn")
    return Done(url("topic", name=name), f"Topic {name} is ready.")


def _exists(name: str) -> Refused:
    message = f"Topic {name} exists already, and was not changed."
    return Refused(Error.TOPIC_EXISTS, message=message, hint="Choose another name, or change that topic's settings.")


def _retention(text: str) -> int:
    if not (retention_ms := parsing.duration(text)):
        raise parsing.ParseError("it must be greater than zero. To keep messages for long, write for example 3650d.")
    return retention_ms


def _class_of(text: str) -> int:
    if text not in CLASSES:
        raise parsing.ParseError(f"it is one of {', '.join(CLASSES)}.")
    return CLASSES[text]


def _queue_count(text: str) -> int:
    if not 1 <= (count := parsing.whole_number(text) or 0) <= QUEUE_COUNT_MAX:
        raise parsing.ParseError(f"write a whole number from 1 to {QUEUE_COUNT_MAX:,}.")
    return count


_RETENTION = DURATION._replace(parse=_retention)
_CLASS = Kind(_class_of, lambda number: next(name for name, each in CLASSES.items() if each == number))
_QUEUES = Kind(_queue_count, str)


def _settings_form(visit: Visit, topic: pb.Topic) -> SettingsForm:
    now = topic.settings
    classes = {"normal": "Normal", "critical": "Critical: never shed", "bulk": "Bulk: shed first"}
    if tenant_of(visit.principal.name) and not visit.may("administer") and now.topic_class != CLASSES["critical"]:
        del classes["critical"]
    queues = len(topic.queue_shards) // (PRIORITY_MAX + 1 if now.priority else 1)
    queues_label = "Queues per priority" if now.priority else "Queues"
    size_help = "Such as 10GiB. Empty or 0 for no limit."
    rate_help = "Messages per second. Empty or 0 for no limit."
    class_help = "What an overloaded node does with new messages."
    settings = (
        Setting("retention", "Retention", "retention_ms", _RETENTION, now.retention_ms, "Such as 12h or 30d."),
        Setting("size_limit", "Size limit per queue", "retention_bytes", SIZE_LIMIT, now.retention_bytes, size_help),
        Setting("rate_limit", "Rate limit", "max_rate", RATE_LIMIT, now.max_rate, rate_help),
        Setting("class", "Class", "topic_class", _CLASS, now.topic_class, class_help, classes),
        Setting("queues", queues_label, "queue_count", _QUEUES, queues, "It can only grow."),
    )
    return SettingsForm(visit, f"Change {topic.name}", url("topic", name=topic.name), settings)


async def _update(form: SettingsForm, *, dry_run: bool) -> pb.Topic:
    visit = form.visit
    changes: dict[str, Any] = form.changes()
    request = pb.UpdateTopicRequest(name=visit.text("name"), dry_run=dry_run, **changes)
    return (await visit.admin.update_topic(request, visit.principal)).topic


def _shape(topic: pb.Topic) -> Shape:
    now = topic.settings
    shards = tuple(topic.queue_shards)
    return Shape(now.retention_ms, now.retention_bytes, shards, bool(now.order), topic.has_default_retention)


async def _count_before(visit: Visit, topic: pb.Topic, before_ms: int) -> PurgePlan | None:
    """Return the plan of a purge up to a time, or None if it cannot be made now."""
    call = partial(visit.admin.purge_topic, principal=visit.principal)
    try:
        async with asyncio.timeout(COUNT_S_MAX):
            return await plan_purge(call, topic, before_ms, 0, delayed=False)
    except Refused, TimeoutError:
        return None


async def _deletions(visit: Visit, reply: pb.GetTopicReply, change: TopicChange) -> list[str]:
    """Count the messages beyond the new limits."""
    uncounted = ["The messages beyond the new limit cannot be counted now."]
    counts = []
    if change.lowers_size_limit:
        if reply.missing_shards:
            return uncounted
        queues = [
            (each.next_offset - each.first_offset - each.redriven, each.record_bytes) for each in reply.topic.queues
        ]
        counts.append(change.excess_text(queues))
    if change.expires_more:
        before_ms = max(visit.core.forwarding.directory.clock_ms() - change.new.retention_ms, 1)
        expired = await _count_before(visit, reply.topic, before_ms)
        if expired is None:
            return uncounted
        counts.append(change.expired_text(expired.preview.messages))
    return counts


async def _ask_settings(visit: Visit) -> Prompt | Done:
    reply = await get_topic(visit)
    form = _settings_form(visit, reply.topic)
    if not visit.text("preview"):
        return form.first_step()
    change = TopicChange(_shape(reply.topic), _shape(await _update(form, dry_run=True)))
    remarks = [*await _deletions(visit, reply, change), *change.final_steps()]
    warnings = [*slips_of(f"Topic {reply.topic.name}", form.changes(), labels=form.labels), *change.warnings()]
    return form.second_step(remarks, warnings, is_destructive=bool(change.final_steps()))


async def _apply_settings(visit: Visit) -> Done:
    form = _settings_form(visit, (await get_topic(visit)).topic)
    await _update(form, dry_run=False)
    return Done(form.back, "The settings are in force.")


async def _ask_pause(paused: bool, visit: Visit) -> Prompt | Done:
    topic = (await get_topic(visit)).topic
    name = topic.name
    if topic.settings.paused == paused:
        state = "paused already" if paused else "not paused"
        return Done(url("topic", name=name), f"Nothing was changed: topic {name} is {state}.", "warn")
    verb = "Pause" if paused else "Resume"
    plan = ["Producers get the error TOPIC_PAUSED for new messages.", "Decisions and deliveries go on."]
    return Prompt(
        f"{verb} {name}",
        f"{verb} topic",
        url("topic", name=name),
        plan if paused else ["The topic accepts new messages again."],
        hidden={"name": name},
        is_destructive=paused,
    )


async def _pause(paused: bool, visit: Visit) -> Done:
    name = visit.text("name")
    await visit.admin.update_topic(pb.UpdateTopicRequest(name=name, paused=paused), visit.principal)
    return Done(url("topic", name=name), f"Topic {name} {'is paused' if paused else 'accepts messages again'}.")


async def _ask_delete(visit: Visit) -> Prompt:
    reply = await get_topic(visit)
    name = reply.topic.name
    purge = None if reply.missing_shards else await _count_before(visit, reply.topic, 1)
    deletion = topic_deletion(reply, None if purge is None else purge.dead_letters)
    return deletion_prompt(visit, "topic", name, url("topic", name=name), deletion)


async def _delete(visit: Visit) -> Done:
    name = visit.text("name")
    visit.confirm_name(name)
    await visit.admin.delete_topic(pb.DeleteTopicRequest(name=name), visit.principal)
    return Done(url("topics"), f"Topic {name} is deleted.")


ROUTES: tuple[Page | Action, ...] = (
    Page("topics", "topics", _list),
    Page("topic", "topics", _show),
    Action("topic/create", "topics", _ask_create, _create),
    Action("topic/settings", "topics", _ask_settings, _apply_settings),
    Action("topic/pause", "topics", partial(_ask_pause, True), partial(_pause, True)),
    Action("topic/resume", "topics", partial(_ask_pause, False), partial(_pause, False)),
    Action("topic/delete", "topics", _ask_delete, _delete),
)
