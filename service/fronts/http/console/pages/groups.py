"""Consumer groups: the list, one group with its lag, and the actions on it and on its topics."""

from __future__ import annotations

import secrets
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from tallymq._base.formats import counted, show_rate, time_text
from tallymq._shared.cluster.lag import lag_item, with_drain_text
from tallymq._shared.cluster.survey import Survey
from tallymq._shared.group_changes import REAPPLIED_SENDS, other_pauses, reset_effects, trimmed_warning
from tallymq.proto import admin_pb2 as pb
from tallymq.proto import parsing
from tallymq.proto.broker_logic.lag import lag_messages
from tallymq.proto.lag import queue_lag
from tallymq.proto.rates import GroupRate
from tallymq.service.core.admin.groups.handlers import GroupAdmin, ListedGroup
from tallymq.service.core.errors import Refused
from tallymq.service.fronts.http.console.listing import named_page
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
    invalid,
    url,
)

UNFINISHED_ROWS = 10
_POSITIONS = {
    "earliest": (pb.RESET_TO_EARLIEST, "The oldest retained message"),
    "time": (pb.RESET_TO_TIME, "A time"),
    "offset": (pb.RESET_TO_OFFSET, "An offset of one queue"),
    "latest": (pb.RESET_TO_LATEST, "The end: skip everything"),
}


class Reading(NamedTuple):
    """A group on one topic."""

    topic: str
    lag: Mapping[str, object]
    options: pb.GroupOptions
    dead_letters: int


async def get_group(visit: Visit, argument: str = "name") -> pb.GetGroupReply:
    """Return the group that an argument names."""
    return await visit.admin.get_group(pb.GetGroupRequest(name=visit.text(argument)), visit.principal)


def dead_letters_in(nodes: Survey) -> Counter[str]:
    """Return each group's dead letters, from a survey that has counted them."""
    counts = Counter[str]()
    for answer in nodes.responding:
        counts.update({each.group: each.messages for each in answer.report.dead_letters.groups})
    return counts


def readings_of(group: pb.Group) -> list[Reading]:
    """Return the topics that a group reads or has options for, by name."""
    dead_letters = Counter[str]()
    for queue in group.queues:
        dead_letters[queue.topic] += queue.dead_letters
    options, lags = {each.topic: each.options for each in group.topic_options}, {e.topic: [e] for e in group.lags}
    return [
        Reading(topic, _lag(lags.get(topic, ())), options.get(topic, pb.GroupOptions()), dead_letters[topic])
        for topic in sorted({*dead_letters, *options})
    ]


def _lag(lags: Sequence[pb.GroupLag]) -> Mapping[str, object]:
    return with_drain_text(lag_item([each for each in lags if each.messages]))


async def _list(visit: Visit) -> View:
    listed: dict[str, ListedGroup] = {}

    async def fetch(after: str, limit: int) -> Sequence[pb.Group]:
        page = await visit.core.forwarding.call(GroupAdmin.list_groups, visit.principal, after, limit)
        listed.update(page)
        return [pb.Group(name=name, lags=lag_messages(each.lags)) for name, each in page.items()]

    groups, after = await named_page(visit, fetch)
    rows = [(each.name, _lag(each.lags), listed[each.name].options) for each in groups]
    nodes = await survey(visit, with_dead_letters=True) if visit.may("describe") else None
    idle = {each.group for answer in nodes.responding for each in answer.report.idle_consumers} if nodes else set()
    shown = {
        "idle": idle,
        "dead_letters": nodes and dead_letters_in(nodes),
        "knows_lags": not any(each.lags_unknown for each in listed.values()),
        "is_all_led": nodes is None or nodes.shards_led == nodes.shard_count,
    }
    return View("groups.html", {"rows": rows, "after": after, **shown})


async def _oldest(visit: Visit, group: pb.Group) -> pb.ListUnfinishedMessagesReply | str:
    """Return a page of the unfinished messages, or why there is none. The rest of the page needs fewer grants."""
    request = pb.ListUnfinishedMessagesRequest(
        group=group.name, after=visit.parsed("after", parsing.place, b""), limit=UNFINISHED_ROWS
    )
    if not any(visit.may("browse", "topic", each.topic) for each in group.lags):
        return "To see them, you need the grant to consume their topic."
    try:
        return await visit.admin.list_unfinished_messages(request, visit.principal)
    except Refused as refused:
        return f"They cannot be listed now: {refused.message}"


async def _show(visit: Visit) -> View:
    reply, first = await get_group(visit), visit.number("first")
    shown = {
        "lag": _lag(reply.group.lags),
        "readings": readings_of(reply.group),
        "first": first,
        "end": first + ROWS,
        "queue_lag": queue_lag,
        "oldest": await _oldest(visit, reply.group) if any(each.messages for each in reply.group.lags) else None,
    }
    queues = sorted(reply.group.queues, key=lambda each: (each.topic, each.queue))
    return View("group.html", {"reply": reply, "group": reply.group, "queues": queues, **shown})


def _subject(visit: Visit) -> str:
    return f"{visit.text('name')} on {visit.text('topic')}" if visit.text("topic") else visit.text("name")


def _address(visit: Visit) -> str:
    return url("group", name=visit.text("name"))


async def _set_options(visit: Visit, options: pb.GroupOptions) -> pb.UpdateGroupReply:
    request = pb.UpdateGroupRequest(name=visit.text("name"), topic=visit.text("topic"), options=options)
    return await visit.admin.update_group(request, visit.principal)


def _updated(visit: Visit, reply: pb.UpdateGroupReply, message: str, caveat: str = "") -> Done:
    caveats = [caveat] if caveat else []
    if missing := reply.missing_shards:
        caveats.append(f"{counted(len(missing), 'shard')} without a leader will get the change later.")
    return Done(_address(visit), " ".join([message, *caveats]), "warn" if caveats else "good")


def _other_pauses(visit: Visit, group: pb.Group) -> str:
    """Return a sentence about the pauses that outlast the one that is ended, or ""."""
    paused_topics = [each.topic for each in group.topic_options if each.options.paused]
    return other_pauses(visit.text("topic"), paused_topics, is_group_paused=group.options.paused)


async def _ask_pause(paused: bool, visit: Visit) -> Prompt:
    group = (await get_group(visit)).group
    if paused:
        plan = ["The consumers get no new messages, and the lag grows.", "They can still finish those in flight."]
    elif others := _other_pauses(visit, group):
        plan = [f"The pause of {_subject(visit)} ends. {others}"]
    else:
        plan = ["The consumers get messages again, starting with the backlog."]
    verb = "Pause" if paused else "Resume"
    hidden = visit.kept("name", "topic")
    return Prompt(f"{verb} {_subject(visit)}", f"{verb} deliveries", _address(visit), plan, hidden=hidden, basis=plan)


async def _pause(paused: bool, visit: Visit) -> Done:
    reply = await _set_options(visit, pb.GroupOptions(paused=paused))
    if not paused and (others := _other_pauses(visit, reply.group)):
        return _updated(visit, reply, f"The pause of {_subject(visit)} has ended.", others)
    return _updated(visit, reply, f"Deliveries to {_subject(visit)} are {'paused' if paused else 'resumed'}.")


async def _ask_limit(visit: Visit) -> Prompt:
    group = (await get_group(visit)).group
    by_topic = {"": group.options} | {each.topic: each.options for each in group.topic_options}
    options = by_topic.get(visit.text("topic"), pb.GroupOptions())
    now = show_rate(options.max_rate, options.max_rate_per_hour) if options.max_rate else "off"
    field = Field("rate_limit", "Rate limit", now, "Deliveries to all consumers: 500/s, 20/m or off.", required=True)
    hidden = visit.kept("name", "topic")
    title = f"Limit the rate of {_subject(visit)}"
    return Prompt(title, "Apply", _address(visit), [f"The limit is now {now}."], [field], hidden, basis=now)


async def _limit(visit: Visit) -> Done:
    rate = visit.parsed("rate_limit", parsing.group_rate, GroupRate(0))
    message = f"The rate of {_subject(visit)} is set to {show_rate(rate.per_second, rate.per_hour)}."
    return _updated(visit, await _set_options(visit, pb.GroupOptions(**rate.fields())), message)


def _offsets(text: str) -> list[int]:
    return [parsing.count(each, 2**63 - 1) for each in text.split()]


def _reset_request(visit: Visit, *, dry_run: bool) -> pb.ResetGroupRequest:
    to = visit.text("to")
    if to not in _POSITIONS:
        raise invalid("Choose where the group goes on.")
    if to in ("time", "offset") and not visit.text(to):
        raise invalid(f"Fill in the {to} to go on from.")
    return pb.ResetGroupRequest(
        group=visit.text("name"),
        topic=visit.text("topic"),
        to=_POSITIONS[to][0],
        time_ms=visit.parsed("time", parsing.moment, 0) if to == "time" else 0,
        offset=visit.number("offset", most=2**63 - 1) if to == "offset" else 0,
        queue=visit.number("queue") if visit.text("queue") else None,
        reapply=bool(visit.text("reapply")) and to != "latest",
        planned_offsets=[] if dry_run else visit.parsed("ends", _offsets, list[int]()),
        request_id=visit.text("request_id"),
        operator="" if visit.principal.name else "console",
        dry_run=dry_run,
    )


def _ask_position(visit: Visit) -> Prompt:
    name, topic = visit.text("name"), visit.text("topic")
    reapply_help = (
        "Otherwise inboxes skip repeats. For one period only, run "
        f"`tallymq group reset {name} {topic} --to TIME --until TIME --reapply`."
    )
    fields = (
        Field("to", "Go on from", "earliest", choices={to: label for to, (_, label) in _POSITIONS.items()}),
        Field("time", "Time", help="Only for a time: such as 2h ago, or 2031-05-06T07:08Z."),
        Field("offset", "Offset", help="Only for an offset."),
        Field("queue", "Queue", help="Empty for all queues."),
        Field("reapply", "Apply the messages again", help=reapply_help, kind="checkbox"),
    )
    title, hidden = f"Reset {_subject(visit)}", visit.kept("name", "topic")
    return Prompt(title, "Show the plan", _address(visit), fields=fields, hidden=hidden, is_preview=True)


async def _dead_letters_replayed(visit: Visit, reply: pb.ResetGroupReply) -> int:
    """Count the group's dead letters on the queues where it goes back."""
    rewound = {each.queue for each in reply.queues if each.replayed}
    queues = (await get_group(visit)).group.queues if rewound else ()
    return sum(each.dead_letters for each in queues if each.topic == reply.reset.topic and each.queue in rewound)


async def _ask_reset(visit: Visit) -> Prompt:
    if not visit.text("preview"):
        return _ask_position(visit)
    request = _reset_request(visit, dry_run=True)
    reply = await visit.admin.reset_group(request, visit.principal)
    reset, dead_letters = reply.reset, await _dead_letters_replayed(visit, reply)
    # The position of one queue names that queue itself.
    queues = "" if request.HasField("queue") else f" on {counted(len(reply.queues), 'queue')}"
    inboxes = f"apply them again. {REAPPLIED_SENDS}" if request.reapply else "skip those that they have applied."
    plan = [
        f"The group moves to {reset.to}{queues}.",
        f"It gets {counted(reset.replayed, 'message')} again, and inboxes {inboxes}",
        f"It skips up to {counted(reset.skipped, 'unfinished message')}, and none that arrives from now on.",
        *reset_effects(reset.replayed, reset.skipped, dead_letters),
        "Messages in flight lose their leases.",
    ]
    # A relative time and the end are fixed now, so that the reset does what the plan says.
    ends = [str(each.target_offset) for each in reply.queues if request.to == pb.RESET_TO_LATEST]
    fixed = {"time": time_text(request.time_ms) or "", "ends": " ".join(ends), "request_id": secrets.token_hex(16)}
    is_trimmed = any(each.is_trimmed for each in reply.queues)
    return Prompt(
        f"Reset {_subject(visit)}",
        "Reset group",
        _address(visit),
        plan,
        hidden=visit.kept("name", "topic", "preview", "to", "offset", "queue", "reapply") | fixed,
        is_destructive=True,
        warnings=[trimmed_warning(request.group, request.topic, reset.to)] if is_trimmed else [],
        basis=(len(reply.queues), bool(dead_letters), is_trimmed),
    )


async def _reset(visit: Visit) -> Done:
    done = (await visit.admin.reset_group(_reset_request(visit, dry_run=False), visit.principal)).reset
    return Done(_address(visit), f"The group is reset: {done.replayed:,} replayed, up to {done.skipped:,} skipped.")


def _leave_request(visit: Visit, *, dry_run: bool) -> pb.LeaveTopicRequest:
    return pb.LeaveTopicRequest(group=visit.text("name"), topic=visit.text("topic"), dry_run=dry_run)


def _losses(reply: pb.LeaveTopicReply) -> str:
    return f"{counted(reply.unread, 'unread message')} and {counted(reply.dead_letters, 'dead letter')}"


async def _ask_leave(visit: Visit) -> Prompt | Done:
    request = _leave_request(visit, dry_run=True)
    reply = await visit.admin.leave_topic(request, visit.principal)
    if not reply.was_member:
        return Done(_address(visit), f"Nothing was changed: the group has nothing on {request.topic}.", "warn")
    plan = [
        f"The group gives up {_losses(reply)}, and its override and options on this topic.",
        "It also gives up the messages that arrive until you confirm. Its position and dead letters are gone for good.",
        "The topic's retention no longer waits for the group. The group's other topics are not affected.",
        "If the group reads the topic again, it starts like a new group. An inbox still skips what it has applied.",
        "It can then get the unread messages and former dead letters that the topic still has.",
    ]
    fields = [Field("confirm", f"Type {request.topic} to confirm", required=True)]
    title = f"Let {request.group} leave {request.topic}"
    hidden = visit.kept("name", "topic")
    back = _address(visit)
    return Prompt(title, "Leave topic", back, plan, fields, hidden, is_destructive=True, basis=reply.dead_letters)


async def _leave(visit: Visit) -> Done:
    request = _leave_request(visit, dry_run=False)
    visit.confirm_name(request.topic)
    reply = await visit.admin.leave_topic(request, visit.principal)
    return Done(_address(visit), f"The group has left {request.topic}, and given up {_losses(reply)}.")


async def _ask_remove_override(visit: Visit) -> Prompt | Done:
    # Without this check, PutGroup would create an unknown group, and reset one without a topic.
    group = (await get_group(visit)).group
    if not any(each.topic == visit.text("topic") for each in group.topic_settings):
        return Done(_address(visit), "Nothing was changed: the group has no override on this topic.", "warn")
    plan = [
        "The group's own attempts, backoff and lease apply on this topic.",
        "A consumer that states a retry policy creates the override again at its next start.",
    ]
    hidden = visit.kept("name", "topic")
    return Prompt(f"Remove the override of {_subject(visit)}", "Remove override", _address(visit), plan, hidden=hidden)


async def _remove_override(visit: Visit) -> Done:
    await visit.admin.put_group(pb.PutGroupRequest(name=visit.text("name"), topic=visit.text("topic")), visit.principal)
    return Done(_address(visit), f"The override of {_subject(visit)} is removed.")


async def _ask_delete(visit: Visit) -> Prompt:
    group = (await get_group(visit)).group
    readings, lag = readings_of(group), sum(each.messages for each in group.lags)
    dead_letters = {each.topic: each.dead_letters for each in readings}
    plan = [
        f"Its position on {counted(len(readings), 'topic')} is forgotten, with {counted(lag, 'unfinished message')}.",
        f"{counted(sum(dead_letters.values()), 'dead letter')} will be deleted for good.",
    ]
    if group.consumers:
        plan.append(f"The deletion is rejected until you stop its {counted(group.consumers, 'consumer')}.")
    return replace(deletion_prompt(visit, "group", group.name, _address(visit), plan), basis=dead_letters)


async def _delete(visit: Visit) -> Done:
    name = visit.text("name")
    visit.confirm_name(name)
    await visit.admin.delete_group(pb.DeleteGroupRequest(name=name), visit.principal)
    return Done(url("groups"), f"Group {name} is deleted.")


ROUTES: tuple[Page | Action, ...] = (
    Page("groups", "groups", _list),
    Page("group", "groups", _show),
    Action("group/pause", "groups", partial(_ask_pause, True), partial(_pause, True)),
    Action("group/resume", "groups", partial(_ask_pause, False), partial(_pause, False)),
    Action("group/limit", "groups", _ask_limit, _limit),
    Action("group/reset", "groups", _ask_reset, _reset),
    Action("group/leave", "groups", _ask_leave, _leave),
    Action("group/remove-override", "groups", _ask_remove_override, _remove_override),
    Action("group/delete", "groups", _ask_delete, _delete),
)
