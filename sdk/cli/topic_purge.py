"""`tallymq topic purge`: remove a topic's messages and keep the topic."""

from contextlib import closing
from functools import partial

import click

from tallymq._shared.purges import PurgePlan, remarks_on
from tallymq._transport.attempts import ACTS_AGAIN
from tallymq.admin import TopicPurge
from tallymq.cli.command import Command, Run, dry_run_option, pass_run, yes_option
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure, PartlyDone, required
from tallymq.cli.plan import confirm_plan
from tallymq.cli.printer import Column, Item, Printer, item_of
from tallymq.cli.progress import ProgressBar
from tallymq.cli.values import moment, valid_text
from tallymq.types import utc_time

LOSS_COLUMNS = (Column("GROUP", "group"), Column("LOSES UNFINISHED", "messages", right=True))


@click.command(
    cls=Command,
    examples=(
        "tallymq topic purge clicks --dry-run",
        "tallymq topic purge clicks --before '1h ago'",
        "tallymq topic purge reminders --delayed --since '3h ago' --before '1h ago'",
    ),
)
@click.argument("name", type=valid_text)
@click.option("--before", type=moment, metavar="TIME", help="Only messages before this time.  [default: all]")
@click.option("--delayed", is_flag=True, help="Purge delayed messages instead, by when they were published.")
@click.option("--since", type=moment, metavar="TIME", help="With --delayed: only those published since then.")
@dry_run_option
@yes_option
@pass_run
def purge(run: Run, name: str, before: int | None, delayed: bool, since: int | None, dry_run: bool, yes: bool) -> None:
    """Remove the messages of the topic NAME for ever, even those that its groups have not finished.

    It shows what each group would lose, and asks first. Messages that arrive meanwhile stay. So do the topic, its
    groups and grants, its transactions in doubt and its dead letters. A purge is not mirrored: purge a mirrored topic
    at each site.

    TIME is `2h ago`, `2031-05-06 07:08` (local time), `2031-05-06T07:08:09Z`, or Unix seconds or milliseconds.
    """
    required(name, writes=not dry_run)
    if since is not None and not delayed:
        raise click.UsageError("--since needs --delayed: of its visible messages, a topic loses the oldest first.")
    before_time = None if before is None else utc_time(before)
    since_time = None if since is None else utc_time(since)
    with closing(ProgressBar(run.printer, "Counting the messages")) as bar:
        plan = run.reader.plan_purge(name, before_time, since_time, delayed=delayed, progress=bar.advance)
    if dry_run:
        _print(run.printer, plan.preview, dry_run=True)
        return
    if plan.requests and not yes:
        plan = confirm_plan(run, plan, partial(_show, run), run.reader.plan_purge_again)
    _print(run.printer, _carry_out(run, plan), dry_run=False)


def _show(run: Run, plan: PurgePlan) -> str:
    _print(Printer("table", out=run.printer.err), plan.preview, dry_run=True)
    return f"Purge {plan.preview.topic} permanently?"


def _carry_out(run: Run, plan: PurgePlan) -> TopicPurge:
    run.repeat_hint = ACTS_AGAIN
    totals: list[int] = []
    bar = ProgressBar(run.printer, "Purging the messages")

    def note(total: int) -> None:
        totals.append(total)
        bar.advance(total, plan.preview.messages)

    try:
        with closing(bar):
            return run.writer.carry_out_purge(plan, note)
    except Failure as failure:
        if not totals:
            raise
        run.printer.failure(failure)
        message = f"The purge stopped after {totals[-1]:,} of {plan.preview.messages:,} messages."
        raise PartlyDone(Exit.PARTLY_DONE, message) from failure


def _print(printer: Printer, done: TopicPurge, *, dry_run: bool) -> None:
    losses: list[Item] = [{"group": group, "messages": count} for group, count in done.groups.items()]
    if printer.for_programs:
        printer.one({**item_of(done, groups=losses), "dry_run": dry_run}, ())
        return
    if losses:
        printer.table(losses, LOSS_COLUMNS)
    kind = "delayed messages" if done.delayed else "messages"
    printer.heading(f"{'Would purge' if dry_run else 'Purged'} {done.messages:,} {kind} of {done.topic}.")
    for remark in remarks_on(done, "--delayed"):
        printer.say(remark)
