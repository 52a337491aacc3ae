"""`tallymq group unfinished` and `tallymq group retry`."""

import click

from tallymq._base.formats import counted
from tallymq._transport.attempts import ACTS_AGAIN
from tallymq.admin.messages import PAGE_MAX
from tallymq.admin.unfinished import unfinished_of
from tallymq.cli.command import Command, Run, pass_run
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure, required
from tallymq.cli.printer import Column, item_of
from tallymq.cli.values import identity, place, valid_text

SUMMARY_ROWS = 5
UNFINISHED_COLUMNS = (
    Column("TOPIC", "topic"),
    Column("KEY", "key"),
    Column("STATE", "state"),
    Column("ATTEMPTS", "attempts", right=True),
    Column("NEXT TRY", "next_attempt_time"),
    Column(
        "BEHIND",
        "behind",
        lambda count, has_more: f"{count}+" if has_more else str(count),
        right=True,
        more_keys=("has_more_behind",),
    ),
    Column("MESSAGE", "message_id"),
    Column("LAST ERROR", "error"),
)

_topic_option = click.option("--topic", type=valid_text, metavar="NAME", help="On this topic only.")


@click.command(
    cls=Command, examples=("tallymq group unfinished billing", "tallymq group unfinished billing --topic invoices")
)
@click.argument("name", type=valid_text)
@_topic_option
@click.option("--limit", type=click.IntRange(1, PAGE_MAX), default=20, show_default=True, help="How many at most.")
@click.option("--after", type=place, default="", metavar="PLACE", help="Continue an earlier list.")
@pass_run
def unfinished(run: Run, name: str, topic: str | None, limit: int, after: bytes) -> None:
    """List the oldest unfinished messages of the group NAME, with their keys and last errors.

    A message is running, retrying, postponed, or waiting for a consumer. Those that wait behind it are only counted.
    """
    required(name, writes=False)
    page = run.reader.read_unfinished(name, topic, after, limit)
    run.say_missing(sorted(set(page.missing_shards)))
    if page.has_hidden:
        run.printer.say("Some topics are left out: you may not read them.")
    items = [item_of(unfinished_of(each)) for each in page.messages]
    run.printer.list(items, UNFINISHED_COLUMNS, "" if page.next else "No unfinished messages.")
    if page.next:
        run.printer.say(f"There may be more: continue with --after {page.next.hex()}")


def print_oldest(run: Run, name: str) -> None:
    """Add the oldest unfinished messages to `group show`."""
    try:
        page = run.reader.read_unfinished(name, None, b"", SUMMARY_ROWS)
    except Failure:
        # `group show` needs no grant to read messages.
        return
    if page.messages:
        run.printer.heading(f"\nThe oldest unfinished messages; `tallymq group unfinished {name}` lists more:")
        run.printer.table([item_of(unfinished_of(each)) for each in page.messages], UNFINISHED_COLUMNS)


@click.command(
    cls=Command,
    examples=("tallymq group retry billing", "tallymq group retry billing --id 5fca32b1908d4a7e0000000700000000"),
)
@click.argument("name", type=valid_text)
@_topic_option
@click.option("--id", "message_id", type=identity, metavar="ID", help="Only this message.")
@pass_run
def retry(run: Run, name: str, topic: str | None, message_id: bytes | None) -> None:
    """Make the retrying and postponed messages of the group NAME due now.

    Key order and attempts stay as they are. Fix the cause first: a message that fails again has used another attempt.
    If the message with --id is not waiting for a later time, the exit code is 3.
    """
    required(name)
    run.repeat_hint = ACTS_AGAIN
    count = run.writer.retry_messages(name, topic, message_id=message_id.hex() if message_id else None)
    run.printer.entry({"group": name, "retried": count}, f"Made {counted(count, 'message')} of {name} due now.")
    if message_id and not count:
        run.printer.say(f"It is not waiting for a later time. See `tallymq message trace {message_id.hex()}`.")
        raise click.exceptions.Exit(Exit.NOT_FOUND)
