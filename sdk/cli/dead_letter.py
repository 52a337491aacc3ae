"""`tallymq dead-letter`: list, show, redrive, delete."""

import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Literal, NamedTuple

import click

from tallymq._base.compression import plain_body
from tallymq._base.dead_letters import PAGE_MAX, RATE_MAX, Overtakings, Request, Walk, discard_request, redrive_request
from tallymq._shared.deletions import dead_letters_impact
from tallymq._shared.impacts import Impact
from tallymq._transport.attempts import ACTS_AGAIN
from tallymq.cli.command import Group, Run, parameters, pass_run, yes_option
from tallymq.cli.delayed import LISTED_MAX
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.cli.plan import confirm_plan
from tallymq.cli.printer import Column, Item
from tallymq.cli.progress import ProgressBar
from tallymq.cli.record import letter_item, show_body, show_headers
from tallymq.cli.values import identity, place, valid_text

SHOWN_CHARACTERS = 60
DELETED_IDS_MAX = 20
"""The ids of one request to delete. Its audit record must have room for all, because nothing else remains of them."""


def _row(item: Item) -> Item:
    """Return a dead letter with only the start of its body, for a table."""
    body = item["body"]
    # Escaping takes seconds for megabytes, and only lengthens a text. The margin keeps a flag's characters together.
    text = show_body({"body": body[: 2 * SHOWN_CHARACTERS]} if isinstance(body, str) else item)
    cut = text if len(text) <= SHOWN_CHARACTERS else text[: SHOWN_CHARACTERS - 3] + "..."
    return {**item, "body": cut, "body_base64": None}


def _read[Shaped](
    run: Run, shape: Callable[[Any], Shaped], limit: int, after: bytes = b"", **selection: object
) -> tuple[list[Shaped], bytes]:
    """Return up to `limit` dead letters, and the place of the next ones. Only what `shape` keeps stays in memory."""
    found: list[Shaped] = []
    while True:
        page = run.reader.read_dead_letters(limit - len(found), after=after, **selection)
        found += map(shape, page.dead_letters)
        after = page.next
        if not after or len(found) >= limit:
            return found, after


LIST_COLUMNS = (
    Column("MESSAGE", "message_id"),
    Column("ATTEMPTS", "attempts", right=True),
    Column("GIVEN UP", "time"),
    Column("OVERTAKEN", "overtaken"),
    Column("REASON", "reason"),
    Column("BODY", "body"),
)
SHOW_COLUMNS = (
    *LIST_COLUMNS[:-1],
    Column("TOPIC", "topic"),
    Column("QUEUE", "queue"),
    Column("OFFSET", "offset"),
    Column("KEY", "key"),
    Column("TAG", "tag"),
    Column("HEADERS", "headers", show_headers),
)

dead_letter = Group("dead-letter", help="Dead letters: messages that a consumer group gave up on.")


def _reason(text: str) -> str:
    # An empty value, such as an unset variable, must not widen the selection to everything.
    if not text:
        raise click.BadParameter("it is empty.")
    return valid_text(text)


_group_and_topic = parameters(click.argument("group", type=valid_text), click.argument("topic", type=valid_text))
_by_reason = click.option("--reason", type=_reason, metavar="TEXT", help="Only those whose reason contains this.")


_walk_options = parameters(
    _group_and_topic,
    click.option("--id", "ids", type=identity, metavar="ID", multiple=True, help="Only this one; may be repeated."),
    _by_reason,
    click.option("--rate", type=click.IntRange(1, RATE_MAX), help="Messages per second at most.  [default: no limit]"),
    click.option("--resume", type=place, default="", metavar="PLACE", help="Continue an interrupted run."),
    click.option("--dry-run", is_flag=True, help="Only count them."),
    yes_option,
)


@dead_letter.command("list", examples=("tallymq dead-letter list accounting transfers --reason Timeout -o json",))
@_group_and_topic
@_by_reason
@click.option("--limit", type=click.IntRange(1, LISTED_MAX), default=100, show_default=True, help="How many at most.")
@click.option("--after", type=place, default="", metavar="PLACE", help="Continue an earlier list.")
@pass_run
def list_(run: Run, group: str, topic: str, reason: str | None, limit: int, after: bytes) -> None:
    """List the dead letters of GROUP on TOPIC, by queue and offset.

    OVERTAKEN tells whether GROUP has handled a later message of the same key, or will get one before a redrive.
    """
    shape = letter_item if run.printer.for_programs else lambda letter: _row(letter_item(letter))
    items, after = _read(run, shape, limit, after, group=group, topic=topic, reason=reason)
    run.printer.list(items, LIST_COLUMNS, "No dead letters.")
    if not run.printer.for_programs and any(each["overtaken"] != "no" for each in items):
        run.printer.say(
            "Unless OVERTAKEN is 'no', a redrive could overwrite what a later message of the same key has written. "
            "Choose with --skip-overtaken or --include-overtaken."
        )
    if after:
        run.printer.say(f"There may be more: continue with --after {after.hex()}")


@dead_letter.command(examples=("tallymq dead-letter show accounting transfers 5fca32b1908d4a7e0000000700000000",))
@_group_and_topic
@click.argument("message_id", type=identity, metavar="ID")
@click.option("--raw", is_flag=True, help="Write the body only, byte for byte as it was published.")
@pass_run
def show(run: Run, group: str, topic: str, message_id: bytes, raw: bool) -> None:
    """Show the dead letter ID of GROUP on TOPIC, with its whole body."""
    letters, _ = _read(run, lambda letter: letter, 1, group=group, topic=topic, message_id=message_id)
    if not letters:
        raise _not_found(group, topic, [message_id])
    if raw:
        run.printer.raw(plain_body(letters[0].record))
        return
    item = letter_item(letters[0])
    run.printer.one(item, SHOW_COLUMNS)
    if not run.printer.for_programs:
        run.printer.heading("")
        run.printer.heading(show_body(item))


@dead_letter.command(
    examples=(
        "tallymq dead-letter redrive accounting transfers --reason ConnectionError --dry-run",
        "tallymq dead-letter redrive accounting transfers --include-overtaken --rate 100 --yes",
        "tallymq dead-letter redrive accounting transfers --id 5fca32b1908d4a7e0000000700000000",
    )
)
@_walk_options
@click.option("--skip-overtaken", is_flag=True, help="Leave out those that are overtaken, or may be.")
@click.option("--include-overtaken", is_flag=True, help="Redrive those too.")
@pass_run
def redrive(run: Run, /, yes: bool, **options: Any) -> None:  # noqa: ANN401 - from click
    """Deliver the dead letters of GROUP on TOPIC again: all, or those that the options select.

    Only GROUP gets them, with the same ids and fresh attempts, behind the messages that are visible now. One that dies
    again meanwhile stays a dead letter. Without --id, it asks first. Those with the reason 'inbox pruned' may have been
    applied already, so only --id or that --reason selects them.

    A dead letter that a later message of its key has overtaken can overwrite newer data. On a key-ordered topic
    it stays a dead letter, and the command exits with 7. On other topics it is redriven, with a warning.
    --include-overtaken is right for messages that add something, such as transfers.
    """
    if options["skip_overtaken"] and options["include_overtaken"]:
        raise click.UsageError("--skip-overtaken does not go with --include-overtaken.")
    _Removal(run, "redriven", **options).perform("Redrive {}?", yes=yes or bool(options["ids"]))


@dead_letter.command(examples=("tallymq dead-letter delete accounting transfers --reason 'invalid account' --yes",))
@_walk_options
@pass_run
def delete(run: Run, /, yes: bool, **options: Any) -> None:  # noqa: ANN401 - from click
    """Delete the dead letters of GROUP on TOPIC permanently: all, or those that the options select."""
    _Removal(run, "deleted", **options).perform("Delete {} permanently?", yes=yes)


class _Plan(NamedTuple):
    letters: int
    impact: Impact


@dataclass
class _Removal:
    """One run of `redrive` or `delete`."""

    _run: Run
    _done: Literal["redriven", "deleted"]
    group: str
    topic: str
    ids: tuple[bytes, ...]
    reason: str | None
    rate: int | None
    resume: bytes
    dry_run: bool
    skip_overtaken: bool = False
    include_overtaken: bool = False
    _until_ms: int = 0
    _walks: list[Walk] = field(default_factory=list)
    _overtakings: Overtakings = field(default_factory=Overtakings)

    def perform(self, question: str, *, yes: bool) -> None:
        """Confirm, handle the selected dead letters and print their count. Raises Failure."""
        if self.ids and self.resume:
            raise click.UsageError("--resume does not go with --id: repeat the command for the remaining ids.")
        if not yes and not self.dry_run and (plan := self._plan()).letters:
            confirm_plan(self._run, plan, partial(self._show, question), lambda _: self._plan())
        self._run.repeat_hint = ACTS_AGAIN
        try:
            count = self._walk_all(dry_run=self.dry_run)
        except Failure as failure:
            self._warn(is_plan=self.dry_run)
            if self.dry_run or not self._count:
                raise
            message = f"{failure.message} {self._stopped()}"
            raise replace(failure, message=message, exit=Exit.PARTLY_DONE, definite=None) from failure
        except KeyboardInterrupt:
            self._warn(is_plan=self.dry_run)
            if not self.dry_run:
                self._run.printer.say(self._stopped())
            raise
        self._report(count)

    def _plan(self) -> _Plan:
        count = self._walk_all(dry_run=True)
        # Those that die after the first count stay.
        self._until_ms = self._until_ms or max(walk.time_ms for walk in self._walks)
        overtaken = 0 if self._overtakings.are_left_out else self._overtakings.count
        return _Plan(count, dead_letters_impact(count, overtaken))

    def _show(self, question: str, plan: _Plan) -> str:
        self._warn(is_plan=True)
        return question.format(f"{plan.letters:,} dead letters of {self.group} on {self.topic}")

    def _report(self, count: int) -> None:
        """Print the result. Raises Failure if a dead letter was not found, or has stayed unasked."""
        left_out = sum(walk.left_out for walk in self._walks)
        item: dict[str, object] = {"group": self.group, "topic": self.topic, self._done: count, "dry_run": self.dry_run}
        if self._done == "redriven":
            for name, letters in (
                ("overtaken", self._overtakings.certain),
                ("maybe_overtaken", self._overtakings.possible),
            ):
                item |= {name: letters.count, f"{name}_ids": letters.ids}
            item["skipped"] = left_out
        title = f"would be {self._done}" if self.dry_run else self._done
        self._run.printer.one(
            item, (Column("GROUP", "group"), Column("TOPIC", "topic"), Column(title.upper(), self._done))
        )
        self._warn(is_plan=self.dry_run)
        found = {each for walk in self._walks for each in walk.found_ids}
        if missing := [each for each in dict.fromkeys(self.ids) if each not in found]:
            unknown = _not_found(self.group, self.topic, missing, self.reason)
            raise replace(unknown, exit=Exit.PARTLY_DONE, definite=None) if count else unknown
        if left_out and not (self.skip_overtaken or self.dry_run):
            hint = (
                "If they add something, repeat with --include-overtaken. If they replace a state, do that by --id for "
                "those that still have their key's latest state, and delete the others."
            )
            raise Failure(Exit.PARTLY_DONE, f"{left_out:,} of the dead letters stayed.", hint=hint)

    @property
    def _count(self) -> int:
        return sum(walk.count for walk in self._walks)

    def _warn(self, *, is_plan: bool) -> None:
        """Say which of the dead letters are overtaken, and what becomes of those."""
        if not self._overtakings:
            return
        verb = "would be" if is_plan else "were"
        if self._overtakings.are_left_out:
            outcome = f"They {verb} left out, and stay dead letters."
        else:
            outcome = f"They {verb} redriven, and may overwrite newer data. --skip-overtaken leaves such letters out."
        self._run.printer.say(f"warning: {self._overtakings} {outcome}")

    def _walk_all(self, *, dry_run: bool) -> int:
        selection: dict[str, Any] = {
            "group": self.group,
            "topic": self.topic,
            "reason": self.reason,
            "after": self.resume,
        }
        self._walks = []
        self._overtakings = Overtakings()
        ids = [*dict.fromkeys(self.ids or [b""])]
        step = PAGE_MAX if self._done == "redriven" else DELETED_IDS_MAX
        title = "Counting" if dry_run else "Redriving" if self._done == "redriven" else "Deleting"
        with closing(ProgressBar(self._run.printer, f"{title} the dead letters")) as bar:
            for first in range(0, len(ids), step):
                named = {"message_id": ids[first], "more_message_ids": ids[first + 1 : first + step]}
                request = self._request(selection | named | {"until_time_ms": self._until_ms, "dry_run": dry_run})
                self._walks.append(walk := Walk(request, self.rate, self._overtakings))
                while not walk.is_done:
                    time.sleep(walk.pause_s)
                    (self._run.reader if walk.request.dry_run else self._run.writer).advance(walk)
                    bar.advance(self._count)
        return self._count

    def _request(self, fields: dict[str, Any]) -> Request:
        if self._done == "deleted":
            return discard_request(fields)
        return redrive_request(fields, skip_overtaken=self.skip_overtaken, include_overtaken=self.include_overtaken)

    def _stopped(self) -> str:
        request = self._walks[-1].request
        resume = f" with --resume {request.after.hex()}" if request.after and not request.message_id else ""
        return f"At least {self._count:,} were {self._done}. To continue, repeat the command{resume}"


def _not_found(group: str, topic: str, ids: list[bytes], reason: str | None = None) -> Failure:
    listed = ", ".join(each.hex() for each in ids)
    condition = " that matches --reason" if reason else ""
    return Failure(Exit.NOT_FOUND, f"{group} has no dead letter {listed} on {topic}{condition}.", definite=True)
