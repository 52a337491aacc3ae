"""Dead letters: which groups have some, their bodies, and redriving or deleting them."""

from __future__ import annotations

import time
from collections.abc import Sequence
from functools import partial
from typing import Any, NamedTuple

from tallymq._base.dead_letters import Overtakings
from tallymq._base.formats import counted
from tallymq.proto import admin_pb2 as pb
from tallymq.proto import parsing
from tallymq.proto.broker_logic.validation import LIMIT_MAX
from tallymq.service.core.errors import Refused
from tallymq.service.fronts.http.console.listing import named_page
from tallymq.service.fronts.http.console.pages.groups import dead_letters_in, get_group, readings_of
from tallymq.service.fronts.http.console.pages.messages import letter_place
from tallymq.service.fronts.http.console.survey import survey
from tallymq.service.fronts.http.console.visit import ROWS, Action, Done, Field, Page, Prompt, View, Visit, invalid, url
from tallymq.service.fronts.http.dead_letters import across_queues

COUNT_S = 0.4
"""How long a plan counts. Beyond that it gives the group's total, or a lower bound for a filter."""
WALK_S = 20.0
"""How long one request redrives or deletes. The user repeats it for the rest."""

_SELECTION = ("group", "topic", "reason", "id")
_SKIP_OVERTAKEN = Field(
    "skip_overtaken",
    "Leave out overtaken dead letters",
    help="Those that a later message of their key has overtaken, or may have, stay dead letters.",
    kind="checkbox",
)
_INCLUDE_OVERTAKEN = Field(
    "include_overtaken",
    "Include overtaken dead letters",
    help="That is right for messages that add something, such as transfers. Others may overwrite newer data.",
    kind="checkbox",
)


class _Walk(NamedTuple):
    handled: int
    is_complete: bool
    time_ms: int
    overtakings: Overtakings


def _selection(visit: Visit) -> dict[str, Any]:
    return visit.kept("group", "topic", "reason") | {"message_id": visit.parsed("id", parsing.identity, b"")}


async def _list(visit: Visit) -> View | Done:
    if not visit.text("group"):
        return await _groups(visit)
    if not visit.text("topic"):
        found = await get_group(visit, "group")
        readings = [each for each in readings_of(found.group) if each.dead_letters]
        if len(readings) == 1:
            return Done(url("dead-letters", group=visit.text("group"), topic=readings[0].topic))
        rows = [(visit.text("group"), each.topic, each.dead_letters) for each in readings]
        return _index(visit, rows, is_complete=not found.missing_shards)
    request = pb.BrowseDeadLettersRequest(
        **_selection(visit), after=visit.parsed("after", parsing.place, b""), limit=ROWS
    )
    reply = await across_queues(visit.admin.browse_dead_letters, request, visit.principal)
    return View("dead_letters.html", {"reply": reply, **visit.kept(*_SELECTION)})


async def _groups(visit: Visit) -> View:
    if visit.may("describe"):
        nodes = await survey(visit, with_dead_letters=True)
        rows = [(group, "", count) for group, count in dead_letters_in(nodes).most_common()]
        return _index(visit, rows, is_complete=nodes.shards_led == nodes.shard_count)

    # Counting takes the grant to describe the cluster. Without it, offer all the caller's groups.
    async def fetch(after: str, limit: int) -> Sequence[pb.Group]:
        return (await visit.admin.list_groups(pb.ListGroupsRequest(after=after, limit=limit), visit.principal)).groups

    groups, after = await named_page(visit, fetch)
    shown = {"rows": [(each.name, "", None) for each in groups], "is_complete": True}
    return View("dead_letter_groups.html", {**shown, "next": after and url("dead-letters", after=after)})


def _index(visit: Visit, rows: list[tuple[str, str, int]], *, is_complete: bool) -> View:
    first = visit.number("first")
    more = url("dead-letters", **visit.kept("group"), first=first + ROWS) if len(rows) > first + ROWS else ""
    return View(
        "dead_letter_groups.html", {"rows": rows[first : first + ROWS], "is_complete": is_complete, "next": more}
    )


async def _walk(visit: Visit, redrive: bool, seconds: float, *, dry_run: bool) -> _Walk:
    until_ms = 0 if dry_run else visit.number("until", most=2**52)
    fields = _selection(visit) | {"limit": LIMIT_MAX, "dry_run": dry_run, "until_time_ms": until_ms}
    admin, principal, overtakings = visit.admin, visit.principal, Overtakings()
    count, time_ms, until_s, is_single = 0, 0, time.monotonic() + seconds, bool(visit.text("offset"))
    after = letter_place(visit.number("queue"), visit.number("offset", most=2**63 - 2)) if is_single else b""
    while True:
        try:
            if redrive and not dry_run and visit.text("skip_overtaken"):
                request = pb.RedriveUnlessOvertakenRequest(**fields, after=after)
                page = await admin.redrive_unless_overtaken(request, principal)
            elif redrive:
                includes = not dry_run and bool(visit.text("include_overtaken"))
                plain = pb.RedriveDeadLettersRequest(**fields, after=after, include_overtaken=includes)
                page = await admin.redrive_dead_letters(plain, principal)
            else:
                page = await admin.discard_dead_letters(pb.DiscardDeadLettersRequest(**fields, after=after), principal)
        except Refused as refused:
            if dry_run or not count:
                raise
            message = f"It stopped after {counted(count, 'dead letter')}: {refused.message}"
            raise Refused(refused.name, message=message, hint=refused.row.hint) from None
        if redrive:
            overtakings.add(page)
        count, time_ms, after = count + page.count, max(time_ms, page.time_ms), b"" if is_single else page.next
        if not after or time.monotonic() > until_s:
            return _Walk(count, not after, time_ms, overtakings)


async def _ask(redrive: bool, visit: Visit) -> Prompt:
    group, topic, reason = visit.text("group"), visit.text("topic"), visit.text("reason")
    walk = await _walk(visit, redrive, COUNT_S, dry_run=True)
    if visit.text("id"):
        subject = f"Dead letter {visit.text('id')}"
    elif walk.is_complete or reason:
        subject = f"{'' if walk.is_complete else 'At least '}{counted(walk.handled, 'dead letter')}"
    else:
        queues = (await get_group(visit, "group")).group.queues
        subject = counted(sum(each.dead_letters for each in queues if each.topic == topic), "dead letter")
    subject += f" of {group} on {topic}" + (f' with "{reason}" in the reason' if reason else "")
    if redrive:
        plan = [f"{subject} will be delivered again, to this group only, with fresh attempts."]
        if walk.overtakings and walk.overtakings.are_left_out:
            plan.append(f"{walk.overtakings} Unless you include them, they stay dead letters.")
        elif walk.overtakings:
            plan.append(f"{walk.overtakings} Unless you leave them out, they may overwrite newer data.")
        if not walk.is_complete:
            plan.append("Not all have been checked yet: a later message of the same key may have overtaken others.")
    else:
        plan = [f"{subject} will be deleted for good."]
    verb, hidden = (
        "Redrive" if redrive else "Delete",
        visit.kept(*_SELECTION, "queue", "offset") | {"until": str(walk.time_ms)},
    )
    if not visit.text("id"):
        plan.append("Messages that become dead letters from now on are left alone.")
    choice = _INCLUDE_OVERTAKEN if walk.overtakings.are_left_out else _SKIP_OVERTAKEN
    fields = [choice] if redrive else []
    return Prompt(f"{verb} dead letters", verb, _address(visit), plan, fields, hidden, is_destructive=not redrive)


async def _run(redrive: bool, visit: Visit) -> Done:
    if not visit.text("until"):
        raise invalid("Look at the plan first.")
    walk = await _walk(visit, redrive, WALK_S, dry_run=False)
    rest = "" if walk.is_complete else " More may remain: repeat it for the rest."
    if walk.overtakings:
        are_left_out = walk.overtakings.are_left_out or visit.text("skip_overtaken")
        outcome = "They were left out." if are_left_out else "They may overwrite newer data."
        rest = f" {walk.overtakings} {outcome}{rest}"
    return Done(_address(visit), f"{'Redrove' if redrive else 'Deleted'} {counted(walk.handled, 'dead letter')}.{rest}")


def _address(visit: Visit) -> str:
    return url("dead-letters", **visit.kept("group", "topic", "reason"))


ROUTES: tuple[Page | Action, ...] = (
    Page("dead-letters", "dead-letters", _list),
    Action("dead-letters/redrive", "dead-letters", partial(_ask, True), partial(_run, True)),
    Action("dead-letters/delete", "dead-letters", partial(_ask, False), partial(_run, False)),
)
