"""The action that moves a consumer group to another position on a topic."""

import secrets

from tallymq._base.formats import counted, time_text
from tallymq._shared.group_changes import (
    REAPPLIED_SENDS,
    WITHOUT_REAPPLY,
    reset_effects,
    reset_impact,
    trimmed_warning,
)
from tallymq.proto import admin_pb2 as pb
from tallymq.proto import parsing
from tallymq.service.fronts.http.console.pages.groups import get_group, group_address, subject_of
from tallymq.service.fronts.http.console.pages.topics import get_topic
from tallymq.service.fronts.http.console.visit import Action, Done, Field, Page, Prompt, Visit, invalid

_POSITIONS = {
    "earliest": (pb.RESET_TO_EARLIEST, "The oldest retained message"),
    "time": (pb.RESET_TO_TIME, "A time"),
    "offset": (pb.RESET_TO_OFFSET, "An offset of one queue"),
    "latest": (pb.RESET_TO_LATEST, "The end: skip everything"),
}


def _offsets(text: str) -> list[int]:
    return [parsing.count(each, 2**63 - 1) for each in text.split()]


def _reset_request(visit: Visit, *, dry_run: bool) -> pb.ResetGroupRequest:
    to = visit.text("to")
    if to not in _POSITIONS:
        raise invalid("Choose where the group goes on.")
    if to in ("time", "offset") and not visit.text(to):
        raise invalid(f"Fill in the {to} to go on from.")
    for unused in {"time", "offset"} - {to}:
        if visit.text(unused):
            chosen = _POSITIONS[to][1]
            raise invalid(f'You have filled in the {unused}, but chosen "{chosen}". Change one of the two.')
    return pb.ResetGroupRequest(
        group=visit.text("name"),
        topic=visit.text("topic"),
        to=_POSITIONS[to][0],
        time_ms=visit.parsed("time", parsing.moment, 0) if to == "time" else 0,
        offset=visit.number("offset", most=2**63 - 1) if to == "offset" else 0,
        queue=visit.number("queue") if visit.text("queue") else None,
        reapply=bool(visit.text("reapply")) and to != "latest",
        planned_offsets=visit.parsed("ends", _offsets, list[int]()),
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
    title, hidden = f"Reset {subject_of(visit)}", visit.kept("name", "topic")
    return Prompt(title, "Show the plan", group_address(visit), fields=fields, hidden=hidden, is_preview=True)


def _dead_letters_replayed(group: pb.Group, reply: pb.ResetGroupReply) -> int:
    """Count the group's dead letters on the queues where it goes back."""
    rewound = {each.queue for each in reply.queues if each.replayed}
    return sum(each.dead_letters for each in group.queues if each.topic == reply.reset.topic and each.queue in rewound)


async def _ask_reset(visit: Visit) -> Prompt:
    if not visit.text("preview"):
        return _ask_position(visit)
    topic = (await get_topic(visit, "topic")).topic
    layout = f"{topic.id}:{len(topic.queue_shards)}"
    # The ends of an earlier plan mean nothing for a topic that has grown, or was created again.
    request = _reset_request(visit if visit.text("layout") == layout else visit.without("ends"), dry_run=True)
    reply = await visit.admin.reset_group(request, visit.principal)
    reset = reply.reset
    group = (await get_group(visit)).group
    dead_letters = _dead_letters_replayed(group, reply)
    has_filter = any(
        each.options.tags or each.options.where for each in group.topic_options if each.topic == topic.name
    )
    has_filter |= bool(group.options.tags or group.options.where)
    # The position of one queue names that queue itself.
    queues = "" if request.HasField("queue") else f" on {counted(len(reply.queues), 'queue')}"
    inboxes = (
        f"apply them again. {REAPPLIED_SENDS}"
        if request.reapply
        else f"skip those that they have applied. {WITHOUT_REAPPLY}"
    )
    plan = [
        f"The group moves to {reset.to}{queues}.",
        f"It gets {counted(reset.replayed, 'message')} again, and inboxes {inboxes}",
        f"It skips up to {counted(reset.skipped, 'unfinished message')}, and none that arrives from now on.",
        *reset_effects(reset.replayed, reset.skipped, dead_letters, has_filter=has_filter),
        "Messages in flight lose their leases.",
    ]
    # A relative time and the end are fixed now, so that the reset does what the plan says.
    ends = [str(each.target_offset) for each in reply.queues if request.to == pb.RESET_TO_LATEST]
    fixed = {"time": time_text(request.time_ms) or "", "ends": " ".join(ends), "request_id": secrets.token_hex(16)}
    is_trimmed = any(each.is_trimmed for each in reply.queues)
    return Prompt(
        f"Reset {subject_of(visit)}",
        "Reset group",
        group_address(visit),
        plan,
        hidden=visit.kept("name", "topic", "preview", "to", "offset", "queue", "reapply") | fixed | {"layout": layout},
        is_destructive=True,
        warnings=[trimmed_warning(request.group, request.topic, reset.to)] if is_trimmed else [],
        impact=reset_impact((layout, is_trimmed), reset.replayed, reset.skipped, dead_letters),
    )


async def _reset(visit: Visit) -> Done:
    done = (await visit.admin.reset_group(_reset_request(visit, dry_run=False), visit.principal)).reset
    return Done(
        group_address(visit), f"The group is reset: {done.replayed:,} replayed, up to {done.skipped:,} skipped."
    )


ROUTES: tuple[Page | Action, ...] = (Action("group/reset", "groups", _ask_reset, _reset),)
