"""Dead letters: which groups have some, their bodies, and redriving or deleting them."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any, NamedTuple

from tallymq._base.dead_letters import Overtakings
from tallymq._base.formats import counted
from tallymq.proto import admin_pb2 as pb
from tallymq.proto import parsing
from tallymq.proto.broker_logic.validation import LIMIT_MAX
from tallymq.proto.headers import INBOX_PRUNED, REPAIR_HELD
from tallymq.service.fronts.http.console.actions import Progress
from tallymq.service.fronts.http.console.listing import named_page
from tallymq.service.fronts.http.console.pages.groups import dead_letters_in, get_group, readings_of
from tallymq.service.fronts.http.console.pages.messages import letter_place
from tallymq.service.fronts.http.console.survey import survey
from tallymq.service.fronts.http.console.visit import ROWS, Action, Done, Field, Page, Prompt, View, Visit, invalid, url
from tallymq.service.fronts.http.dead_letters import across_queues

COUNT_S = 0.4
"""How long a plan counts. Beyond that it gives the group's total, or a lower bound for a filter."""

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
    is_complete: bool
    time_ms: int
    overtakings: Overtakings


def _selection(visit: Visit) -> dict[str, Any]:
    message_id = visit.parsed("id", parsing.identity, b"")
    return {
        **visit.kept("group", "topic", "reason"),
        "message_id": message_id,
        "ignore_case": bool(visit.text("reason")),
    }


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


async def _handle_page(visit: Visit, redrive: bool, after: bytes, *, dry_run: bool) -> pb.HandledDeadLetters:
    until_ms = visit.number("until", most=2**52)
    fields: dict[str, Any] = dict(
        _selection(visit), limit=LIMIT_MAX, dry_run=dry_run, until_time_ms=until_ms, after=after
    )
    admin, principal = visit.admin, visit.principal
    if not redrive:
        return await admin.discard_dead_letters(pb.DiscardDeadLettersRequest(**fields), principal)
    if not dry_run and visit.text("skip_overtaken"):
        return await admin.redrive_unless_overtaken(pb.RedriveUnlessOvertakenRequest(**fields), principal)
    includes = not dry_run and bool(visit.text("include_overtaken"))
    request = pb.RedriveDeadLettersRequest(**fields, include_overtaken=includes)
    return await admin.redrive_dead_letters(request, principal)


async def _walk(visit: Visit, redrive: bool, progress: Progress, *, dry_run: bool) -> _Walk:
    overtakings = Overtakings()
    time_ms = 0
    is_single = bool(visit.text("offset"))
    after = letter_place(visit.number("queue"), visit.number("offset", most=2**63 - 2)) if is_single else b""
    while True:
        page = await _handle_page(visit, redrive, after, dry_run=dry_run)
        if redrive:
            overtakings.add(page)
        progress.count += page.count
        time_ms = max(time_ms, page.time_ms)
        after = b"" if is_single else page.next
        if not after or (progress.is_time_up if dry_run else progress.must_stop):
            return _Walk(not after, time_ms, overtakings)


async def _subject(visit: Visit, found: Progress, *, is_complete: bool) -> str:
    group, topic, reason = visit.text("group"), visit.text("topic"), visit.text("reason")
    if visit.text("id"):
        return f"Dead letter {visit.text('id')} of {group} on {topic}"
    if is_complete or reason:
        count = f"{'' if is_complete else 'At least '}{found}"
    else:
        queues = (await get_group(visit, "group")).group.queues
        count = counted(sum(each.dead_letters for each in queues if each.topic == topic), "dead letter")
    return f"{count} of {group} on {topic}" + (f' with "{reason}" in the reason' if reason else "")


def _nothing_found(visit: Visit, redrive: bool) -> Done:
    if visit.text("id"):
        return Done(_address(visit), f"Message {visit.text('id')} is no longer a dead letter.", "warn")
    guarded = f' A redrive takes those with "{INBOX_PRUNED}" or "{REPAIR_HELD}" only if you filter by that reason.'
    return Done(_address(visit), f"Nothing was changed: no dead letter matches.{guarded if redrive else ''}", "warn")


async def _ask(redrive: bool, visit: Visit) -> Prompt | Done:
    found = Progress("dead letter", COUNT_S)
    walk = await _walk(visit, redrive, found, dry_run=True)
    if walk.is_complete and not found.count and not walk.overtakings:
        return _nothing_found(visit, redrive)
    subject = await _subject(visit, found, is_complete=walk.is_complete)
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
    if not visit.text("id"):
        plan.append("Messages that become dead letters from now on are left alone.")
    verb = "Redrive" if redrive else "Delete"
    choice = _INCLUDE_OVERTAKEN if walk.overtakings.are_left_out else _SKIP_OVERTAKEN
    return Prompt(
        f"{verb} dead letters",
        verb,
        _address(visit),
        plan,
        [choice] if redrive else [],
        visit.kept(*_SELECTION, "queue", "offset") | {"until": visit.text("until") or walk.time_ms},
        is_destructive=not redrive,
        # A plan that named no risk must not overwrite newer data.
        basis=bool(walk.overtakings),
    )


async def _run(redrive: bool, visit: Visit) -> Done:
    if not visit.text("until"):
        raise invalid("Look at the plan first.")
    progress = Progress("dead letter")
    with progress.reported():
        walk = await _walk(visit, redrive, progress, dry_run=False)
    message = f"{'Redrove' if redrive else 'Deleted'} {progress}."
    if not walk.overtakings:
        return progress.done(_address(visit), message, is_complete=walk.is_complete)
    are_left_out = walk.overtakings.are_left_out or visit.text("skip_overtaken")
    message += f" {walk.overtakings} {'They were left out.' if are_left_out else 'They may overwrite newer data.'}"
    return progress.done(_address(visit), message, is_complete=walk.is_complete)._replace(tone="warn")


def _address(visit: Visit) -> str:
    return url("dead-letters", **visit.kept("group", "topic", "reason"))


ROUTES: tuple[Page | Action, ...] = (
    Page("dead-letters", "dead-letters", _list, filters=("reason",)),
    Action("dead-letters/redrive", "dead-letters", partial(_ask, True), partial(_run, True)),
    Action("dead-letters/delete", "dead-letters", partial(_ask, False), partial(_run, False)),
)
