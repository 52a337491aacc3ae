"""`tallymq group reset`: move a group to another position on a topic."""

from __future__ import annotations

import getpass
import re
from contextlib import suppress
from typing import Any

import click

from tallymq._shared.group_changes import REAPPLIED_SENDS, reset_effects
from tallymq.admin import GroupReset
from tallymq.cli.command import Command, Run, confirm, pass_run, yes_option
from tallymq.cli.failure import required
from tallymq.cli.printer import Column, Item, Printer, item_of, renamed
from tallymq.cli.values import start_position, valid_text

OPERATOR_BYTES_MAX = 64

PLAN_COLUMNS = (
    Column("QUEUE", "queue", right=True),
    Column("FIRST", "first_offset", right=True),
    Column("END", "end_offset", right=True),
    Column("DONE BELOW", "floor_offset", right=True),
    Column("NEXT", "next_offset", right=True),
    Column("RESET TO", "target_offset", right=True),
    Column("REPLAYED", "replayed", right=True),
    Column("SKIPPED", "skipped", right=True),
)
RESET_COLUMNS = (
    Column("RESET AT", "time"),
    Column("BY", "by"),
    Column("TOPIC", "topic"),
    Column("TO", "to"),
    Column("REPLAYED", "replayed", right=True),
    Column("SKIPPED", "skipped", right=True),
    Column("REAPPLY", "reapply"),
    Column("UNTIL", "until"),
    Column("FINISHED", "finished"),
)


def reset_item(reset: GroupReset) -> Item:
    """Return an entry of a group's reset log as `-o json` prints it."""
    return {key: value for key, value in item_of(reset).items() if key != "queues"}


@click.command(
    cls=Command,
    examples=(
        "tallymq group reset reports transfers --to '2h ago' --dry-run",
        "tallymq group reset reports transfers --to earliest --reapply",
        "tallymq group reset reports transfers --to '5h ago' --until '2h ago' --reapply",
        "tallymq group reset reports transfers --to 1500 --queue 2",
    ),
)
@click.argument("name", type=valid_text)
@click.argument("topic", type=valid_text)
@click.option("--to", required=True, metavar="earliest|latest|TIME|OFFSET", help="Where the group continues.")
@click.option("--queue", type=click.IntRange(0, 1023), help="Only this queue. An offset needs it if there are several.")
@click.option(
    "--reapply", is_flag=True, help="Make inboxes apply the replayed messages again, instead of skipping them."
)
@click.option("--until", metavar="TIME|OFFSET", help="With --reapply: only the messages before this position.")
@click.option("--dry-run", is_flag=True, help="Print the plan and change nothing.")
@yes_option
@pass_run
def reset(
    run: Run,
    name: str,
    topic: str,
    to: str,
    queue: int | None,
    reapply: bool,
    until: str | None,
    dry_run: bool,
    yes: bool,
) -> None:
    """Move the group NAME to another position on TOPIC. Its consumers may keep running.

    Messages before the position count as done. Those from it on are delivered again, even dead letters.

    TIME is `2h ago`, `2031-05-06 07:08` (local time), `2031-05-06T07:08:09Z`, or Unix seconds or milliseconds. A number
    of up to nine digits is an offset; write a larger one as `offset:N`.
    """
    given: dict[str, Any] = {"queue": queue, "reapply": reapply, "operator": _user(), **_target(to, queue, "--to")}
    if until is not None:
        given |= _bound(until, queue)
    for each in (name, topic):
        required(each, writes=yes and not dry_run)
    if yes and not dry_run:
        _print(run.printer, name, run.writer.reset_group(name, topic, **given), dry_run=False)
        return
    plan = run.reader.reset_group(name, topic, dry_run=True, **given)
    printer = run.printer if dry_run else Printer("table", out=run.printer.err)
    _print(printer, name, plan, dry_run=True)
    if not printer.for_programs:
        for effect in reset_effects(plan.replayed, plan.skipped, _dead_letters(run, name, plan)):
            run.printer.say(effect)
    if dry_run:
        return
    confirm(f"Reset {name} on {topic}?", yes=yes)
    if given.get("to") == "latest":
        done = run.writer.skip_as_planned(name, plan, queue, given["operator"])
    else:
        done = run.writer.reset_group(name, topic, **given)
    _print(run.printer, name, done, dry_run=False)


def _dead_letters(run: Run, name: str, plan: GroupReset) -> int:
    """Count the group's dead letters on the queues where it goes back."""
    rewound = {each.queue for each in plan.queues if each.replayed}
    queues = run.reader.describe_group(name).queues if rewound else ()
    return sum(each.dead_letters for each in queues if each.topic == plan.topic and each.queue in rewound)


def _target(text: str, queue: int | None, option: str) -> Item:
    word = text.strip().lower()
    if match := re.fullmatch(r"([0-9]{1,9})|offset[: =]([0-9]{1,18})", word):
        return {"offset": int(match[1] or match[2])}
    if word.isdigit() and queue is not None:
        raise click.BadParameter(f"write offset:{word} for an offset, or @{word} for a Unix time.", param_hint=option)
    return {"to": start_position(text)}


def _bound(text: str, queue: int | None) -> Item:
    target = _target(text, queue, "--until")
    if "offset" in target:
        return {"until_offset": target["offset"]}
    if isinstance(target["to"], str):
        raise click.BadParameter("give a time or an offset.", param_hint="--until")
    return {"until": target["to"]}


def _user() -> str:
    with suppress(KeyError, OSError):
        return getpass.getuser().encode(errors="replace")[:OPERATOR_BYTES_MAX].decode(errors="ignore")
    return ""


def _print(printer: Printer, group: str, done: GroupReset, *, dry_run: bool) -> None:
    queues = [renamed(item_of(each), ack_offset="floor_offset") for each in done.queues]
    if printer.for_programs:
        printer.one({"group": group, **reset_item(done), "dry_run": dry_run, "queues": queues}, ())
        return
    if queues:
        printer.table(queues, PLAN_COLUMNS)
    verb = "Would reset" if dry_run else "Reset"
    counts = f"{done.replayed:,} messages replayed, at most {done.skipped:,} skipped"
    printer.heading(f"{verb} {group} on {done.topic} to {done.to}: {counts}.")
    if done.reapply:
        _print_reapplied(printer, done)
    elif done.replayed:
        printer.say("Consumers with an inbox skip the messages that they have applied, unless you add --reapply.")


def _print_reapplied(printer: Printer, done: GroupReset) -> None:
    if done.until:
        # A repeated request has no plan to count from. The count includes redriven copies, which add nothing.
        count = f" (up to {sum(each.reapplied for each in done.queues):,})" if done.queues else ""
        printer.say(f"Consumers with an inbox apply the messages before {done.until} again{count}, and skip the rest.")
    else:
        printer.say("Consumers with an inbox apply the replayed messages again.")
    printer.say(REAPPLIED_SENDS)
