"""`tallymq relay resend`: sends kept rows again, after a loss that the shippers cannot see."""

from collections.abc import Collection, Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING

import click

from tallymq._base.formats import counted
from tallymq.cli.command import Command, Run, confirm, dry_run_option, pass_run, yes_option
from tallymq.cli.database_url import one_url, url_argument, url_reader
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure, usage_errors
from tallymq.cli.printer import Column, Printer
from tallymq.cli.values import moment, valid_text

if TYPE_CHECKING:
    from tallymq._relay.resend import Part

_PARTS = (
    Column("GROUP", "group"),
    Column("TOPIC", "topic"),
    Column("ROWS", "rows", right=True),
    Column("MAYBE OVERTAKEN", "overtaken", right=True),
)
_NO_ROWS = "No kept row was sent since then."
_GRANTS = "Grant SELECT, INSERT, UPDATE and DELETE on tallymq_*."
_REPEATS = "Receivers without an inbox, or whose inbox is pruned past that time, apply these messages a second time."
_MAY_BE_OVERTAKEN = (
    "a later message of the same key may have been applied already, and an earlier one would set it back"
)


@click.command(
    cls=Command,
    examples=(
        "tallymq relay resend postgresql://bank@localhost/bank --since 2h --dry-run",
        "tallymq relay resend sqlite:///bank.db --since 2031-05-06T07:08 --topic transfers --include-overtaken --yes",
    ),
)
@url_argument
@click.option("--since", type=moment, metavar="TIME", required=True, help="The rows sent from then on, such as 2h.")
@click.option("--group", type=valid_text, default="", metavar="NAME", help="Only this producer group.")
@click.option("--topic", type=valid_text, default="", metavar="NAME", help="Only this topic.")
@click.option("--include-overtaken", is_flag=True, help="Send all rows of each key, as for transfers.")
@click.option("--skip-overtaken", is_flag=True, help="Send only the last row of each key, as for states.")
@dry_run_option
@yes_option
@pass_run
def resend(
    run: Run,
    urls: Sequence[str],
    since: int,
    group: str,
    topic: str,
    include_overtaken: bool,
    skip_overtaken: bool,
    dry_run: bool,
    yes: bool,
) -> None:
    """Send the rows again that --keep-sent or keep_sent= has kept. Inboxes skip those that they have.

    Use it after a purge, or when an empty cluster has replaced the old one under its name. After a restore, a recovery
    or a failover to a second site, the shippers do this by themselves. The command puts the rows back into the outbox,
    ahead of newer ones, and the group's relay or client sends them.
    """
    from tallymq._relay import resend as kept
    from tallymq._relay.database import Database

    if include_overtaken and skip_overtaken:
        raise click.UsageError("Give either --include-overtaken or --skip-overtaken.")
    choice = kept.Overtaken.REFUSE
    if include_overtaken:
        choice = kept.Overtaken.INCLUDE
    elif skip_overtaken:
        choice = kept.Overtaken.SKIP
    one_url(urls)
    with usage_errors():
        database = Database(url_reader(urls), problem="That is not a database URL.")
        plan = database.ask(lambda dialect: kept.plan(dialect, group, topic, since), _GRANTS)
    for gap in plan.gaps:
        run.printer.say(f"Warning: {gap}")
    ordered = _ordered_topics(run, plan.parts) if plan.parts and choice is kept.Overtaken.REFUSE else set()
    if dry_run or not plan.parts:
        run.printer.list([asdict(each) for each in plan.parts], _PARTS, _NO_ROWS)
        return
    Printer("table", out=run.printer.err).table([asdict(each) for each in plan.parts], _PARTS)
    if any(each.overtaken and each.topic in ordered for each in plan.parts):
        raise _key_order_at_risk()
    if choice is kept.Overtaken.REFUSE and any(each.overtaken for each in plan.parts):
        run.printer.say(f"Warning: These topics promise no order, so all rows are sent. Yet {_MAY_BE_OVERTAKEN}.")
    confirm(f"Send {_rows_text(plan.parts, skip_overtaken)} again?", yes=yes, warning=_REPEATS)
    done = database.ask(lambda dialect: kept.resend(dialect, plan.parts, since, choice, ordered), _GRANTS)
    if done is None:
        raise _key_order_at_risk()
    if run.printer.for_programs:
        run.printer.list([asdict(each) for each in done], _PARTS, _NO_ROWS)
    run.printer.say(
        f"Put {_rows_text(done, skip_overtaken)} back into the outbox. They go out once a relay or a client of the "
        "group runs: see `tallymq relay status`."
    )


def _ordered_topics(run: Run, parts: Collection[Part]) -> set[str]:
    return {name for name in {each.topic for each in parts} if run.reader.describe_topic(name).topic.order}


def _rows_text(parts: Collection[Part], skip_overtaken: bool) -> str:
    return counted(sum(each.rows - each.overtaken if skip_overtaken else each.rows for each in parts), "row")


def _key_order_at_risk() -> Failure:
    hint = "Pass --include-overtaken if the messages add something, or --skip-overtaken if they replace a state."
    return Failure(Exit.REFUSED, f"On a key-ordered topic, {_MAY_BE_OVERTAKEN}.", hint=hint, definite=True)
