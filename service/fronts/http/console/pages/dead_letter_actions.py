"""The actions that redrive and delete dead letters."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from tallymq._base.dead_letters import Overtakings
from tallymq._base.formats import counted
from tallymq._shared.deletions import dead_letters_impact
from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic.validation import LIMIT_MAX
from tallymq.proto.headers import INBOX_PRUNED, REPAIR_HELD
from tallymq.service.fronts.http.console.actions import Progress
from tallymq.service.fronts.http.console.pages.dead_letters import SELECTION, selection_of
from tallymq.service.fronts.http.console.pages.messages import letter_place
from tallymq.service.fronts.http.console.visit import Action, Done, Field, Page, Prompt, Visit, invalid, url

CHECK_S = 1.0
"""How long the plan of a redrive looks for overtaken dead letters. It only counts the rest."""
COUNT_S = 3.0
"""How long a plan counts. The action then handles no more than were counted, and the user repeats it for the rest."""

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

type _Call = Callable[[Visit, dict[str, Any]], Awaitable[pb.HandledDeadLetters]]


async def _discard(visit: Visit, fields: dict[str, Any]) -> pb.HandledDeadLetters:
    return await visit.admin.discard_dead_letters(pb.DiscardDeadLettersRequest(**fields), visit.principal)


async def _check(visit: Visit, fields: dict[str, Any]) -> pb.HandledDeadLetters:
    """Redrive as the topic does by default, whatever the form has chosen."""
    return await visit.admin.redrive_dead_letters(pb.RedriveDeadLettersRequest(**fields), visit.principal)


async def _redrive(visit: Visit, fields: dict[str, Any]) -> pb.HandledDeadLetters:
    if visit.text("skip_overtaken"):
        return await visit.admin.redrive_unless_overtaken(pb.RedriveUnlessOvertakenRequest(**fields), visit.principal)
    return await _check(visit, fields | {"include_overtaken": bool(visit.text("include_overtaken"))})


@dataclass
class _Walk:
    """A pass over the selected dead letters, page by page.

    `most` limits it to what a plan has counted, and is 0 if the plan has counted all. `selected` includes the overtaken
    dead letters that a redrive leaves out.
    """

    visit: Visit
    after: bytes
    most: int
    selected: int = 0
    time_ms: int = 0
    is_complete: bool = False
    overtakings: Overtakings = field(default_factory=Overtakings)

    @property
    def has_ended(self) -> bool:
        return self.is_complete or 0 < self.most <= self.selected

    async def go_on(self, call: _Call, progress: Progress, *, dry_run: bool) -> None:
        """Handle pages until the walk has ended, or the time of `progress` is up."""
        visit = self.visit
        fields = dict(selection_of(visit), dry_run=dry_run, until_time_ms=visit.number("until", most=2**52))
        while not self.has_ended:
            limit = min(self.most - self.selected, LIMIT_MAX) if self.most else LIMIT_MAX
            page = await call(visit, fields | {"after": self.after, "limit": limit})
            if call is not _discard:
                self.overtakings.add(page)
            left_out = len(page.overtaken_ids) + len(page.maybe_overtaken_ids) if page.left_out else 0
            self.selected += page.count + left_out
            self.time_ms = max(self.time_ms, page.time_ms)
            self.after = page.next
            # The link of one dead letter names its place, so it can only be on the first page.
            self.is_complete = not page.next or bool(visit.text("offset"))
            progress.count += page.count
            if (progress.is_time_up and self.selected) if dry_run else progress.must_stop:
                return


def _start(visit: Visit) -> _Walk:
    place = letter_place(visit.number("queue"), visit.number("offset", most=2**63 - 2)) if visit.text("offset") else b""
    return _Walk(visit, place, visit.number("most", most=2**52))


def _subject(walk: _Walk) -> str:
    visit = walk.visit
    owner = f"of {visit.text('group')} on {visit.text('topic')}"
    if visit.text("id"):
        return f"Dead letter {visit.text('id')} {owner}"
    reason = f' with "{visit.text("reason")}" in the reason' if visit.text("reason") else ""
    return f"{'' if walk.is_complete else 'The first '}{counted(walk.selected, 'dead letter')} {owner}{reason}"


def _nothing_found(visit: Visit, remark: str = "") -> Done:
    if visit.text("id"):
        return Done(_address(visit), f"Message {visit.text('id')} is no longer a dead letter.", "warn")
    return Done(_address(visit), f"Nothing was changed: no dead letter matches. {remark}".strip(), "warn")


def _prompt(walk: _Walk, verb: str, plan: list[str], fields: list[Field], overtaken: int) -> Prompt:
    visit = walk.visit
    if not walk.is_complete:
        plan.append("More may match than could be counted in time. Repeat the action for those.")
    if not visit.text("id"):
        plan.append("Messages that become dead letters after these are left alone.")
    fixed = {"until": visit.text("until") or walk.time_ms, "most": "" if walk.is_complete else walk.selected}
    return Prompt(
        f"{verb} dead letters",
        verb,
        _address(visit),
        plan,
        fields,
        visit.kept(*SELECTION, "queue", "offset") | fixed,
        is_destructive=verb == "Delete",
        impact=dead_letters_impact(walk.selected, overtaken),
    )


async def _ask_delete(visit: Visit) -> Prompt | Done:
    walk = _start(visit)
    await walk.go_on(_discard, Progress("dead letter", COUNT_S), dry_run=True)
    if not walk.selected:
        return _nothing_found(visit)
    return _prompt(walk, "Delete", [f"{_subject(walk)} will be deleted for good."], [], overtaken=0)


async def _ask_redrive(visit: Visit) -> Prompt | Done:
    walk = _start(visit)
    await walk.go_on(_check, Progress("dead letter", CHECK_S), dry_run=True)
    checked = walk.selected
    # The dry run of a deletion counts many times faster, because it reads no later messages.
    await walk.go_on(_discard, Progress("dead letter", COUNT_S), dry_run=True)
    if not walk.selected:
        guarded = f'A redrive takes those with "{INBOX_PRUNED}" or "{REPAIR_HELD}" only if you filter by that reason.'
        return _nothing_found(visit, guarded)
    unchecked = walk.selected - checked
    choice = _INCLUDE_OVERTAKEN if walk.overtakings.are_left_out else _SKIP_OVERTAKEN
    return _prompt(walk, "Redrive", _redrive_plan(walk, unchecked), [choice], walk.overtakings.count + unchecked)


def _redrive_plan(walk: _Walk, unchecked: int) -> list[str]:
    overtakings = walk.overtakings
    subject = _subject(walk)
    delivered = "delivered again, to this group only, with fresh attempts"
    if not (overtakings.are_left_out and (overtakings or unchecked)):
        plan = [f"{subject} will be {delivered}."]
    elif overtakings.count == walk.selected:
        plan = [f"{subject} will be {delivered}, only if you include overtaken dead letters."]
    else:
        rest = f"{'up to ' if unchecked else ''}{walk.selected - overtakings.count:,}"
        plan = [f"{subject} will be {delivered}, if you include overtaken dead letters. Otherwise {rest} will."]
    if overtakings and overtakings.are_left_out:
        plan.append(f"{overtakings} Unless you include them, they stay dead letters.")
    elif overtakings:
        plan.append(f"{overtakings} Unless you leave them out, they may overwrite newer data.")
    if unchecked:
        plan.append(
            f"{unchecked:,} of them could not be checked in time. A later message of the same key may have overtaken "
            f'those, and any with "{INBOX_PRUNED}" or "{REPAIR_HELD}" stay unless you filter by that reason.'
        )
    return plan


async def _run(call: _Call, done: str, visit: Visit) -> Done:
    if not visit.text("until"):
        raise invalid("Look at the plan first.")
    walk = _start(visit)
    progress = Progress("dead letter")
    with progress.reported():
        await walk.go_on(call, progress, dry_run=False)
    message = f"{done} {progress}."
    if not walk.overtakings:
        return progress.done(_address(visit), message, is_complete=walk.is_complete)
    are_left_out = walk.overtakings.are_left_out or visit.text("skip_overtaken")
    message += f" {walk.overtakings} {'They were left out.' if are_left_out else 'They may overwrite newer data.'}"
    return progress.done(_address(visit), message, is_complete=walk.is_complete)._replace(tone="warn")


def _address(visit: Visit) -> str:
    return url("dead-letters", **visit.kept("group", "topic", "reason"))


ROUTES: tuple[Page | Action, ...] = (
    Action("dead-letters/redrive", "dead-letters", _ask_redrive, partial(_run, _redrive, "Redrove")),
    Action("dead-letters/delete", "dead-letters", _ask_delete, partial(_run, _discard, "Deleted")),
)
