"""Consumer groups: the list, one group with its lag, and the actions on it and on its topics."""

from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from tallymq._base.formats import counted, show_rate
from tallymq._shared.cluster.lag import lag_item, with_drain_text
from tallymq._shared.cluster.survey import Survey
from tallymq._shared.deletions import departure_impact, group_deletion
from tallymq._shared.group_changes import other_pauses
from tallymq._shared.impacts import Impact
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
    url,
)

UNFINISHED_ROWS = 10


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


def subject_of(visit: Visit) -> str:
    """Return the group that an action is for, with its topic if it has one."""
    return f"{visit.text('name')} on {visit.text('topic')}" if visit.text("topic") else visit.text("name")


def group_address(visit: Visit) -> str:
    """Return the page of the group that an action is for."""
    return url("group", name=visit.text("name"))


async def _set_options(visit: Visit, options: pb.GroupOptions) -> pb.UpdateGroupReply:
    request = pb.UpdateGroupRequest(name=visit.text("name"), topic=visit.text("topic"), options=options)
    return await visit.admin.update_group(request, visit.principal)


def _updated(visit: Visit, reply: pb.UpdateGroupReply, message: str, caveat: str = "") -> Done:
    caveats = [caveat] if caveat else []
    if missing := reply.missing_shards:
        caveats.append(f"{counted(len(missing), 'shard')} without a leader will get the change later.")
    return Done(group_address(visit), " ".join([message, *caveats]), "warn" if caveats else "good")


def _other_pauses(visit: Visit, group: pb.Group) -> str:
    """Return a sentence about the pauses that outlast the one that is ended, or ""."""
    paused_topics = [each.topic for each in group.topic_options if each.options.paused]
    return other_pauses(visit.text("topic"), paused_topics, is_group_paused=group.options.paused)


def _options_of(visit: Visit, group: pb.Group) -> pb.GroupOptions:
    """Return the options that an action changes: those for its topic, or else those of the whole group."""
    by_topic = {"": group.options} | {each.topic: each.options for each in group.topic_options}
    return by_topic.get(visit.text("topic"), pb.GroupOptions())


async def _ask_pause(paused: bool, visit: Visit) -> Prompt | Done:
    group = (await get_group(visit)).group
    if _options_of(visit, group).paused == paused:
        state = "is paused already." if paused else f"has no pause of its own to end. {_other_pauses(visit, group)}"
        return Done(group_address(visit), f"Nothing was changed: {subject_of(visit)} {state}".strip(), "warn")
    if paused:
        plan = ["The consumers get no new messages, and the lag grows.", "They can still finish those in flight."]
    elif others := _other_pauses(visit, group):
        plan = [f"The pause of {subject_of(visit)} ends. {others}"]
    else:
        plan = ["The consumers get messages again, starting with the backlog."]
    verb = "Pause" if paused else "Resume"
    hidden = visit.kept("name", "topic")
    return Prompt(
        f"{verb} {subject_of(visit)}",
        f"{verb} deliveries",
        group_address(visit),
        plan,
        hidden=hidden,
        impact=Impact(plan),
    )


async def _pause(paused: bool, visit: Visit) -> Done:
    reply = await _set_options(visit, pb.GroupOptions(paused=paused))
    if not paused and (others := _other_pauses(visit, reply.group)):
        return _updated(visit, reply, f"The pause of {subject_of(visit)} has ended.", others)
    return _updated(visit, reply, f"Deliveries to {subject_of(visit)} are {'paused' if paused else 'resumed'}.")


async def _ask_limit(visit: Visit) -> Prompt:
    options = _options_of(visit, (await get_group(visit)).group)
    now = show_rate(options.max_rate, options.max_rate_per_hour) if options.max_rate else "off"
    field = Field("rate_limit", "Rate limit", now, "Deliveries to all consumers: 500/s, 20/m or off.", required=True)
    hidden = visit.kept("name", "topic")
    title = f"Limit the rate of {subject_of(visit)}"
    return Prompt(
        title, "Apply", group_address(visit), [f"The limit is now {now}."], [field], hidden, impact=Impact(now)
    )


async def _limit(visit: Visit) -> Done:
    rate = visit.parsed("rate_limit", parsing.group_rate, GroupRate(0))
    message = f"The rate of {subject_of(visit)} is set to {show_rate(rate.per_second, rate.per_hour)}."
    return _updated(visit, await _set_options(visit, pb.GroupOptions(**rate.fields())), message)


def _leave_request(visit: Visit, *, dry_run: bool) -> pb.LeaveTopicRequest:
    return pb.LeaveTopicRequest(group=visit.text("name"), topic=visit.text("topic"), dry_run=dry_run)


def _losses(reply: pb.LeaveTopicReply) -> str:
    return f"{counted(reply.unread, 'unread message')} and {counted(reply.dead_letters, 'dead letter')}"


async def _ask_leave(visit: Visit) -> Prompt | Done:
    request = _leave_request(visit, dry_run=True)
    reply = await visit.admin.leave_topic(request, visit.principal)
    if not reply.was_member:
        return Done(group_address(visit), f"Nothing was changed: the group has nothing on {request.topic}.", "warn")
    plan = [
        f"The group gives up {_losses(reply)}, and its override and options on this topic.",
        "Its position and dead letters are gone for good.",
        "The topic's retention no longer waits for the group. The group's other topics are not affected.",
        "If the group reads the topic again, it starts like a new group. An inbox still skips what it has applied.",
        "It can then get the unread messages and former dead letters that the topic still has.",
    ]
    fields = [Field("confirm", f"Type {request.topic} to confirm", required=True)]
    title = f"Let {request.group} leave {request.topic}"
    hidden = visit.kept("name", "topic")
    back = group_address(visit)
    impact = departure_impact(reply.unread, reply.dead_letters)
    return Prompt(title, "Leave topic", back, plan, fields, hidden, is_destructive=True, impact=impact)


async def _leave(visit: Visit) -> Done:
    request = _leave_request(visit, dry_run=False)
    visit.confirm_name(request.topic)
    reply = await visit.admin.leave_topic(request, visit.principal)
    return Done(group_address(visit), f"The group has left {request.topic}, and given up {_losses(reply)}.")


async def _ask_remove_override(visit: Visit) -> Prompt | Done:
    # Without this check, PutGroup would create an unknown group, and reset one without a topic.
    group = (await get_group(visit)).group
    if not any(each.topic == visit.text("topic") for each in group.topic_settings):
        return Done(group_address(visit), "Nothing was changed: the group has no override on this topic.", "warn")
    plan = [
        "The group's own attempts, backoff and lease apply on this topic.",
        "A consumer that states a retry policy creates the override again at its next start.",
    ]
    hidden = visit.kept("name", "topic")
    return Prompt(
        f"Remove the override of {subject_of(visit)}", "Remove override", group_address(visit), plan, hidden=hidden
    )


async def _remove_override(visit: Visit) -> Done:
    await visit.admin.put_group(pb.PutGroupRequest(name=visit.text("name"), topic=visit.text("topic")), visit.principal)
    return Done(group_address(visit), f"The override of {subject_of(visit)} is removed.")


async def _ask_delete(visit: Visit) -> Prompt:
    name = visit.text("name")

    async def unread_on(topic: str) -> int | None:
        with suppress(Refused):
            request = pb.LeaveTopicRequest(group=name, topic=topic, dry_run=True)
            return (await visit.admin.leave_topic(request, visit.principal)).unread
        return None

    deletion = await group_deletion(await get_group(visit), unread_on)
    return deletion_prompt(visit, "group", name, group_address(visit), deletion)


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
    Action("group/leave", "groups", _ask_leave, _leave),
    Action("group/remove-override", "groups", _ask_remove_override, _remove_override),
    Action("group/delete", "groups", _ask_delete, _delete),
)
