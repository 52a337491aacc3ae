"""`tallymq dead-letter`: list, show, redrive, delete."""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import click

from tallymq._base.compression import plain_body
from tallymq._base.dead_letters import RATE_MAX, Request, Walk
from tallymq._transport.attempts import ACTS_AGAIN
from tallymq.admin import DeadLetterPosition
from tallymq.admin._reading import read
from tallymq.cli.command import Group, Run, confirm, parameters, pass_run, yes_option
from tallymq.cli.delayed import LISTED_MAX
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.cli.printer import Column, Item, item_of
from tallymq.cli.record import record_item, show_body, show_headers
from tallymq.cli.values import identity, place, valid_text
from tallymq.exceptions import DecodeError
from tallymq.proto import admin_pb2 as admin

SHOWN_CHARACTERS = 60
PROGRESS_S = 5.0


def _row(item: Item) -> Item:
    """Return a dead letter with only the start of its body, for a table."""
    text = show_body(item)
    cut = text if len(text) <= SHOWN_CHARACTERS else text[: SHOWN_CHARACTERS - 3] + "..."
    return {**item, "body": cut, "body_base64": None}


LIST_COLUMNS = (
    Column("MESSAGE", "message_id"),
    Column("ATTEMPTS", "attempts", right=True),
    Column("GIVEN UP", "time"),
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


def letter_item(letter: admin.DeadLetter) -> Item:
    """Return a dead letter with its record as `-o json` prints it."""
    return {
        "message_id": letter.message_id.hex(),
        **item_of(read(DeadLetterPosition, letter)),
        **record_item(letter.record),
    }


def _browse(run: Run, request: admin.BrowseDeadLettersRequest, limit: int) -> Iterator[admin.DeadLetter]:
    """Yield up to `limit` dead letters, and leave the place of the next ones in `request.after`."""
    for page in run.reader.pages(request, admin.BrowseDeadLettersReply, "dead_letters", limit):
        yield from page.dead_letters


@dead_letter.command("list", examples=("tallymq dead-letter list accounting transfers --reason Timeout -o json",))
@_group_and_topic
@_by_reason
@click.option("--limit", type=click.IntRange(1, LISTED_MAX), default=100, show_default=True, help="How many at most.")
@click.option("--after", type=place, default="", metavar="PLACE", help="Continue an earlier list.")
@pass_run
def list_(run: Run, group: str, topic: str, reason: str | None, limit: int, after: bytes) -> None:
    """List the dead letters of GROUP on TOPIC, by queue and offset."""
    request = admin.BrowseDeadLettersRequest(group=group, topic=topic, reason=reason, after=after)
    items = map(letter_item, _browse(run, request, limit))
    run.printer.list([*(items if run.printer.for_programs else map(_row, items))], LIST_COLUMNS, "No dead letters.")
    if request.after:
        run.printer.say(f"There may be more: continue with --after {request.after.hex()}")


@dead_letter.command(examples=("tallymq dead-letter show accounting transfers 5fca32b1908d4a7e0000000700000000",))
@_group_and_topic
@click.argument("message_id", type=identity, metavar="ID")
@click.option("--raw", is_flag=True, help="Write the body only, byte for byte as it was published.")
@pass_run
def show(run: Run, group: str, topic: str, message_id: bytes, raw: bool) -> None:
    """Show the dead letter ID of GROUP on TOPIC, with its whole body."""
    request = admin.BrowseDeadLettersRequest(group=group, topic=topic, message_id=message_id)
    letter = next(_browse(run, request, 1), None)
    if letter is None:
        raise _not_found(group, topic, [message_id])
    if raw:
        try:
            run.printer.raw(plain_body(letter.record))
        except DecodeError as error:
            raise Failure(Exit.FAILURE, error.message, error.code, error.name, error.hint) from error
        return
    item = letter_item(letter)
    run.printer.one(item, SHOW_COLUMNS)
    if not run.printer.for_programs:
        run.printer.heading("")
        run.printer.heading(show_body(item))


@dead_letter.command(
    examples=(
        "tallymq dead-letter redrive accounting transfers --reason ConnectionError --dry-run",
        "tallymq dead-letter redrive accounting transfers --rate 100 --yes",
        "tallymq dead-letter redrive accounting transfers --id 5fca32b1908d4a7e0000000700000000",
    )
)
@_walk_options
@pass_run
def redrive(run: Run, /, ids: tuple[bytes, ...], rate: int | None, resume: bytes, yes: bool, **fields: Any) -> None:  # noqa: ANN401 - of the request
    """Deliver the dead letters of GROUP on TOPIC again: all, or those that the options select.

    Only GROUP gets them, with the same ids and fresh attempts, behind the messages that are visible now. One that dies
    again meanwhile stays a dead letter. Without --id, it asks first. Those with the reason 'inbox pruned' may have been
    applied already, so only --id or that --reason selects them.
    """
    request = admin.RedriveDeadLettersRequest(after=resume, **fields)
    _Removal(run, request, "redriven", "Redrive {}?").perform(ids, rate, yes=yes or bool(ids))


@dead_letter.command(examples=("tallymq dead-letter delete accounting transfers --reason 'invalid account' --yes",))
@_walk_options
@pass_run
def delete(run: Run, /, ids: tuple[bytes, ...], rate: int | None, resume: bytes, yes: bool, **fields: Any) -> None:  # noqa: ANN401 - of the request
    """Delete the dead letters of GROUP on TOPIC permanently: all, or those that the options select."""
    request = admin.DiscardDeadLettersRequest(after=resume, **fields)
    _Removal(run, request, "deleted", "Delete {} permanently?").perform(ids, rate, yes=yes)


class _Removal:
    """One run of `redrive` or `delete`. `done` is its past participle."""

    def __init__(self, run: Run, request: Request, done: str, question: str) -> None:
        self._run = run
        self._request = request
        self._done = done
        self._question = question
        self._walks: list[Walk] = []

    def perform(self, ids: tuple[bytes, ...], rate: int | None, *, yes: bool) -> None:
        """Confirm, handle the selected dead letters and print their count. Raises Failure."""
        request = self._request
        if ids and request.after:
            raise click.UsageError("--resume does not go with --id: repeat the command for the remaining ids.")
        selected = list(dict.fromkeys(ids)) or [b""]
        if not yes and not request.dry_run and (count := self._walk_all(selected, None, dry_run=True)):
            confirm(self._question.format(f"{count:,} dead letters of {request.group} on {request.topic}"), yes=False)
        self._run.repeat_hint = ACTS_AGAIN
        if self._walks:
            # Leave those that arrived after the count.
            request.until_time_ms = max(walk.time_ms for walk in self._walks)
        try:
            count = self._walk_all(selected, rate, dry_run=request.dry_run)
        except Failure as failure:
            if request.dry_run or not self._count:
                raise
            message = f"{failure.message} {self._stopped()}"
            raise replace(failure, message=message, exit=Exit.PARTLY_DONE, definite=None) from failure
        except KeyboardInterrupt:
            if not request.dry_run:
                self._run.printer.say(self._stopped())
            raise
        item = {"group": request.group, "topic": request.topic, self._done: count, "dry_run": request.dry_run}
        title = f"would be {self._done}" if request.dry_run else self._done
        self._run.printer.one(
            item, (Column("GROUP", "group"), Column("TOPIC", "topic"), Column(title.upper(), self._done))
        )
        if missing := [walk.request.message_id for walk in self._walks if ids and not walk.count]:
            unknown = _not_found(request.group, request.topic, missing)
            raise replace(unknown, exit=Exit.PARTLY_DONE, definite=None) if count else unknown

    @property
    def _count(self) -> int:
        return sum(walk.count for walk in self._walks)

    def _walk_all(self, ids: list[bytes], rate: int | None, *, dry_run: bool) -> int:
        self._walks, said_s = [], time.monotonic()
        for message_id in ids:
            request = type(self._request)()
            request.MergeFromString(self._request.SerializeToString())
            request.message_id, request.dry_run = message_id, dry_run
            self._walks.append(walk := Walk(request, rate))
            while not walk.is_done:
                time.sleep(walk.pause_s)
                caller = self._run.reader if request.dry_run else self._run.writer
                walk.answered(caller.call(request, admin.HandledDeadLetters))
                if not dry_run and time.monotonic() - said_s > PROGRESS_S and not self._run.printer.for_programs:
                    said_s = time.monotonic()
                    self._run.printer.say(f"{self._count:,} {self._done} so far.")
        return self._count

    def _stopped(self) -> str:
        request = self._walks[-1].request
        resume = f" with --resume {request.after.hex()}" if request.after and not request.message_id else ""
        return f"At least {self._count:,} were {self._done}. To continue, repeat the command{resume}"


def _not_found(group: str, topic: str, ids: list[bytes]) -> Failure:
    listed = ", ".join(each.hex() for each in ids)
    return Failure(Exit.NOT_FOUND, f"{group} has no dead letter {listed} on {topic}.", definite=True)
