"""`tallymq message trace`: where a message is, and what would help."""

from contextlib import closing
from dataclasses import replace
from typing import Any

import click

from tallymq._shared.message_search.search import LIMIT_MAX
from tallymq.admin import MessageTrace
from tallymq.cli.command import Command, Run, pass_run
from tallymq.cli.exits import Exit
from tallymq.cli.failure import usage_errors
from tallymq.cli.printer import Column, Item, Printer, item_of, show
from tallymq.cli.progress import ProgressBar
from tallymq.cli.values import moment, valid_text
from tallymq.types import utc_time

_STATES = {
    "in_doubt": "in doubt, prepared {time} by {producer_group}",
    "rolled_back": "rolled back, prepared {time} by {producer_group}",
    "delayed": "delayed until {time}",
    "held": "held behind an earlier message of its key",
    "visible": "visible since {time}",
    "expired": "removed by retention or a purge, except as a dead letter",
}
_TIMES = {"waiting": "due", "in_flight": "leased until", "retrying": "due", "dead": "since"}
_OVERTAKEN = {"yes": "overtaken", "unknown": "may be overtaken"}


def _words(value: object) -> str:
    return show(value).replace("_", " ")


_MESSAGE = (Column("MESSAGE", "message_id"), Column("AT", "at"), Column("KEY", "key"), Column("STATE", "state"))
_GROUP = (Column("GROUP", "group"), Column("STATE", "state", _words), Column("INBOX", "inbox", _words))
_ROW = tuple(Column(name.upper(), name) for name in ("table", "id", "state", "topic", "group", "error"))


@click.command(
    cls=Command,
    examples=(
        "tallymq message trace order-17",
        "tallymq message trace order-17 --topic payments --since 2d --until 1d",
        "tallymq message trace order-17 --from sqlite:///shop.db --inbox postgresql://store@localhost/store",
    ),
)
@click.argument("key_or_id", type=valid_text)
@click.option("--topic", type=valid_text, metavar="NAME", help="Only this topic.  [default: all that you may read]")
@click.option("--group", type=valid_text, metavar="NAME", help="Only this consumer group.")
@click.option("--since", type=moment, metavar="TIME", help="Leave out what became visible earlier, such as 2h.")
@click.option("--until", type=moment, metavar="TIME", help="Leave out what became visible later.")
@click.option(
    "--from",
    "sent_from",
    envvar="TALLYMQ_SENDER_DATABASE_URL",
    show_envvar=True,
    metavar="DATABASE_URL",
    help="Also read the sender's outbox.",
)
@click.option(
    "--inbox",
    envvar="TALLYMQ_DATABASE_URL",
    show_envvar=True,
    metavar="DATABASE_URL",
    help="Also read the receiver's inbox.",
)
@click.option(
    "--limit",
    type=click.IntRange(1, LIMIT_MAX),
    default=20,
    show_default=True,
    help="How many of the newest, besides unfinished ones.",
)
@pass_run
def trace(run: Run, /, since: int | None, until: int | None, **fields: Any) -> None:  # noqa: ANN401 - from click
    """Tell where a message is, what each group has done with it, and what would help.

    KEY_OR_ID is a key, a search key, a message id, a saga's id or a RocketMQ msgId. Keys have no index, so give --topic
    or --since on a large cluster. If nothing is found, the exit code is 3, or 7 if the search was incomplete.
    """
    from tallymq._relay.database import Database

    with usage_errors():
        urls = {name: fields[name] for name in ("sent_from", "inbox") if fields[name] is not None}
        databases = {name: Database(url, problem="That is not a database URL.") for name, url in urls.items()}
    fields.update({name: each.source for name, each in databases.items()})
    with closing(ProgressBar(run.printer)) as bar:
        found = run.reader.trace_message(
            since=None if since is None else utc_time(since),
            until=None if until is None else utc_time(until),
            progress=lambda done, total, read: bar.advance(done, total, f" parts, {read:,} messages"),
            **fields,
        )
    for each in databases.values():
        found = replace(found, unchecked=tuple(map(each.redacted, found.unchecked)))
    if run.printer.for_programs:
        run.printer.one(item_of(found), ())
    else:
        _print(run.printer, found, has_sender="sent_from" in urls)
    if not found.messages and not found.rows:
        raise click.exceptions.Exit(Exit.NOT_FOUND if found.is_complete else Exit.PARTLY_DONE)


def _print(printer: Printer, found: MessageTrace, *, has_sender: bool) -> None:
    count, topics = len(found.messages), found.topics
    rows = f" Matching database rows: {len(found.rows)}." if found.rows or (has_sender and found.is_complete) else ""
    printer.heading(f"Found {count} message{'s' * (count != 1)}; searched {topics:,} topic{'s' * (topics != 1)}.{rows}")
    for item in map(item_of, found.messages):
        at = "{topic}" if item["offset"] is None else "{topic}/{queue}@{offset}"
        shown = item | {"at": at.format(**item), "state": _STATES.get(item["state"], "{state}").format(**item)}
        printer.heading("")
        printer.lines(shown, [each for each in _MESSAGE if shown[each.key]])
        groups = [each | {"more": _more(each)} for each in item["groups"]]
        columns = (*_GROUP, Column("MORE", "more"))
        printer.section(groups, [each for each in columns if any(group[each.key] for group in groups)])
    printer.section([*map(item_of, found.rows)], _ROW)
    steps = [line for each in found.advice for line in (each.reason, f"  {each.command}")]
    for title, lines in (("Not checked", found.unchecked), ("Next", steps)):
        if lines:
            printer.heading("\n  ".join((f"\n{title}:", *map(show, lines))))


def _more(group: Item) -> str:
    parts = (
        group["paused"] and "paused",
        group["redriven"] and "redriven",
        _OVERTAKEN.get(str(group["overtaken"])),
        group["attempts"] and f"attempt {group['attempts']}",
        group["time"] and f"{_TIMES.get(str(group['state']), 'at')} {group['time']}",
        group["detail"],
        group["error"] and f"last error: {group['error']}",
    )
    return ", ".join(str(each) for each in parts if each)
