"""`tallymq reconcile`: compares a topic with its consumer's database, and with its sender's."""

import os
from contextlib import ExitStack, closing
from typing import TYPE_CHECKING

import click

from tallymq._base.formats import counted
from tallymq.cli.command import Command, Run, pass_run
from tallymq.cli.database_url import URL_VARIABLE
from tallymq.cli.exits import Exit
from tallymq.cli.inbox import database
from tallymq.cli.printer import Column, Printer, item_of, show
from tallymq.cli.progress import ProgressBar
from tallymq.cli.values import moment, valid_text
from tallymq.types import utc_time

if TYPE_CHECKING:
    from tallymq.admin import Difference, Reconciliation

FROM_VARIABLE = "TALLYMQ_SENDER_DATABASE_URL"
_OVERTAKEN = (
    "A later message of the same key has overtaken each, or may have. If the handler adds something, as for transfers, "
    "repeat with --include-overtaken. If it sets a state, run `tallymq group reset GROUP TOPIC --to TIME --reapply`, "
    "with a time before the first lost message."
)
_LINE = "{:<10}  {:<32}  {:>5}  {:>10}  {:<24}  {}"
_FIELDS = ("kind", "message_id", "queue", "offset", "time", "key")
_REASONS = {
    "retention": "removed by retention",
    "purged": "purged, or removed by retention before that",
    "purged_delayed": "purged while they were delayed",
    "since": "before --since",
    "pruned": "the inbox was pruned",
    "no_inbox": "Celery tasks that are not known to use the inbox",
    "skipped": "perhaps never handled: start position, reset, filter or deleted dead letter",
}
_UNCHECKED = (
    Column("NOT CHECKED: QUEUE", "queue", right=True),
    Column("FROM", "first_offset", right=True),
    Column("BEFORE", "end_offset", right=True),
    Column("MESSAGES", "messages", right=True),
    Column("WHY", "reason", lambda reason: _REASONS[str(reason)]),
)


@click.command(
    cls=Command,
    examples=(
        "tallymq reconcile bank-b transfers --inbox postgresql://bank@localhost/b",
        "tallymq reconcile bank-b transfers --inbox sqlite:///b.db --since 1d --repair",
        "tallymq reconcile bank-b transfers --inbox $B --sent-query 'SELECT id FROM transfer' --from $A",
    ),
)
@click.argument("group", type=valid_text)
@click.argument("topic", type=valid_text)
@click.option(
    "--inbox",
    required=True,
    envvar=URL_VARIABLE,
    show_envvar=True,
    metavar="DATABASE_URL",
    help="The database that has the group's inbox.",
)
@click.option("--repair", is_flag=True, help="Deliver the lost messages again, to this group only.")
@click.option("--skip-held", is_flag=True, help="Repair without the messages, tasks and sagas that would be doubled.")
@click.option("--include-overtaken", is_flag=True, help="Repair even after later messages of a key, as for transfers.")
@click.option("--since", type=moment, metavar="TIME", help="Leave out older messages.  [default: all that are kept]")
@click.option("--sent-query", metavar="SQL", help="A SELECT of the keys that were sent and, optionally, their times.")
@click.option("--from", "sender", metavar="DATABASE_URL", help=f"The database of that query; or set {FROM_VARIABLE}.")
@pass_run
def reconcile(
    run: Run,
    group: str,
    topic: str,
    inbox: str,
    repair: bool,
    skip_held: bool,
    include_overtaken: bool,
    since: int | None,
    sent_query: str,
    sender: str,
) -> None:
    """List the messages that GROUP has acknowledged on TOPIC and whose effect its database has lost.

    With --sent-query it also lists the sender's keys that no message has, and the messages that have none of them.
    Do not send an `uncertain` key again unchecked: the group may have applied it, or may yet get it.
    On a key-ordered topic, --repair leaves out a message that a later one of its key has overtaken.
    Producers and consumers may keep running. The exit code is 8 if a difference remains.
    """
    sender = sender or (os.environ.get(FROM_VARIABLE, "") if sent_query else "")
    if bool(sent_query) != bool(sender):
        raise click.UsageError("--sent-query and --from go together.")
    if (skip_held or include_overtaken) and not repair:
        raise click.UsageError("--skip-held and --include-overtaken need --repair.")
    with ExitStack() as stack:
        report = stack.enter_context(closing(_Report(run.printer)))
        found = (run.writer if repair else run.reader).reconcile(
            group,
            topic,
            inbox=stack.enter_context(database(inbox)),
            repair=repair,
            skip_held=skip_held,
            include_overtaken=include_overtaken,
            since=None if since is None else utc_time(since),
            sent_query=sent_query,
            sent_from=stack.enter_context(database(sender)) if sender else None,
            limit=0,
            on_difference=report.add,
            progress=report.advance,
        )
    report.finish(found, has_sender=bool(sender))
    if not found.is_consistent:
        raise click.exceptions.Exit(Exit.DIFFERENT)


class _Report:
    """Prints the differences as they come, and a progress bar before them if stderr is a terminal."""

    def __init__(self, printer: Printer) -> None:
        self._printer = printer
        self._count = 0
        bar = ProgressBar(printer)
        self.advance, self.close = bar.advance, bar.close

    def add(self, difference: Difference) -> None:
        item, printer = item_of(difference), self._printer
        self.close()
        if printer.for_programs:
            printer.text((",\n" if self._count else '{"differences": [\n') + printer.entry_line(item, ""))
        else:
            if not self._count:
                printer.heading(_LINE.format("DIFFERENCE", "MESSAGE", "QUEUE", "OFFSET", "TIME", "KEY"))
            printer.heading(_LINE.format(*[show(item[name]) for name in _FIELDS]))
        self._count += 1

    def finish(self, found: Reconciliation, *, has_sender: bool) -> None:
        item, printer = item_of(found), self._printer
        if printer.for_programs:
            del item["differences"]
            printer.text("\n], " if self._count else '{"differences": [], ')
            printer.heading(printer.entry_line(item, "").removeprefix("{"))
            return
        printer.section(item["unchecked"], _UNCHECKED)
        printer.flush()
        printer.say(f"Checked {found.checked:,} finished messages: {found.lost:,} lost.")
        if found.repaired:
            printer.say(f"Delivered {found.repaired:,} again.")
            printer.say("Check again once they are handled: a dead letter, such as 'repair held', is still lost.")
        elif found.lost and not found.overtaken:
            printer.say("To deliver them again, add --repair.")
        if found.overtaken:
            printer.say(f"{found.overtaken:,} were left out. {_OVERTAKEN}")
        if found.redelivering:
            printer.say(f"{found.redelivering:,} of an earlier repair or redrive still wait for a consumer.")
        if has_sender:
            unsent = counted(found.unsent, "key")
            printer.say(f"The sender: {unsent} unsent, {counted(found.unrecorded, 'message')} unrecorded.")
        if found.on_the_way:
            printer.say(
                f"Uncertain keys, which are unsafe to send again: {found.uncertain:,}. They have no message in the "
                f"topic, but may yet get one: {found.on_the_way}. Check again once that has changed."
            )
        elif found.uncertain:
            lost = f"it has applied {found.orphans:,} messages that the topic has lost"
            why = (
                lost if found.orphans else "its inbox is pruned, or goes back further than the messages that were read"
            )
            printer.say(
                f"Uncertain keys, which are unsafe to send again: {found.uncertain:,}. They have no message, but the "
                f"group may have applied them: {why}. Look each one up in the receiver's own data."
            )
        if has_sender and found.pending:
            printer.say(f"Messages in doubt, delayed or held, whose keys count as sent: {found.pending:,}.")
