"""`tallymq group reset`: move a group to another position on a topic."""

import getpass
import re
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

import click

from tallymq._base.formats import counted
from tallymq._shared.group_changes import (
    RANGE_EFFECTS,
    REAPPLIED_SENDS,
    WITHOUT_REAPPLY,
    reset_effects,
    reset_impact,
)
from tallymq._shared.impacts import Impact
from tallymq.admin import GroupReset, GroupStatus
from tallymq.cli.command import Command, Run, pass_run, yes_option
from tallymq.cli.exits import Exit
from tallymq.cli.failure import required
from tallymq.cli.plan import confirm_plan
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
@click.option("--include-overtaken", is_flag=True, help="Let inboxes apply messages after later ones of their keys.")
@click.option("--include-second-copies", is_flag=True, help="With --reapply: apply copies of earlier messages too.")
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
    include_overtaken: bool,
    include_second_copies: bool,
    dry_run: bool,
    yes: bool,
) -> None:
    """Move the group NAME to another position on TOPIC. Its consumers may keep running.

    Messages before the position count as done. Those from it on are delivered again, even dead letters.
    With --until the group stays where it is, and gets only the finished messages of that range again.

    TIME is `2h ago`, `2031-05-06 07:08` (local time), `2031-05-06T07:08:09Z`, or Unix seconds or milliseconds. A number
    of up to nine digits is an offset; write a larger one as `offset:N`.
    """
    given: dict[str, Any] = {"queue": queue, "reapply": reapply, "operator": _user(), **_target(to, queue, "--to")}
    given |= {"include_overtaken": include_overtaken, "include_second_copies": include_second_copies}
    if until is not None:
        given |= _bound(until, queue)
    for each in (name, topic):
        required(each, writes=yes and not dry_run)
    if yes and not dry_run:
        _say_effects(run, name, run.writer.reset_group(name, topic, dry_run=True, **given))
        _finish(run.printer, name, run.writer.reset_group(name, topic, **given))
        return
    if dry_run:
        _show(run, run.printer, name, run.reader.reset_group(name, topic, dry_run=True, **given))
        return

    def ask(plan: _Plan) -> str:
        _show(run, Printer("table", out=run.printer.err), name, plan.reset)
        return f"Reset {name} on {topic}?"

    plan_again = partial(_plan, run, name, topic, given)
    plan = confirm_plan(run, plan_again(None), ask, plan_again)
    if given.get("to") == "latest":
        done = run.writer.skip_as_planned(name, plan.reset, queue, given["operator"], dry_run=False)
    else:
        done = run.writer.reset_group(name, topic, **given)
    _finish(run.printer, name, done)


def _finish(printer: Printer, name: str, done: GroupReset) -> None:
    _print(printer, name, done, dry_run=False)
    if overtaken := sum(each.overtaken for each in done.queues):
        printer.say(
            f"{counted(overtaken, 'message')} of the range were left out, because their keys have got new messages "
            "meanwhile. Do not repeat this command, which would apply the others again. `tallymq reconcile` lists them "
            "as lost, and delivers them with --repair --include-overtaken."
        )
        raise click.exceptions.Exit(Exit.PARTLY_DONE)


class _Plan(NamedTuple):
    """A reset's dry run. `layout` is the topic's id and its number of queues."""

    reset: GroupReset
    layout: tuple[int, int]
    impact: Impact


def _plan(run: Run, name: str, topic: str, given: dict[str, Any], earlier: _Plan | None) -> _Plan:
    """Plan a reset. One to the end stops where `earlier` did, unless the topic has grown or was created again."""
    found = run.reader.describe_topic(topic).topic
    layout = (found.id, len(found.queue_shards))
    if given.get("to") == "latest" and earlier is not None and earlier.layout == layout:
        reset = run.reader.skip_as_planned(name, earlier.reset, given["queue"], given["operator"], dry_run=True)
    else:
        reset = run.reader.reset_group(name, topic, dry_run=True, **given)
    dead_letters = _dead_letters(run.reader.describe_group(name), reset) if reset.replayed else 0
    basis = (layout, any(each.is_trimmed for each in reset.queues))
    return _Plan(reset, layout, reset_impact(basis, reset.replayed, reset.skipped, dead_letters))


def _show(run: Run, printer: Printer, name: str, plan: GroupReset) -> None:
    """Print a dry run and, for people, what its counts mean."""
    _print(printer, name, plan, dry_run=True)
    if not printer.for_programs:
        _say_effects(run, name, plan)


def _say_effects(run: Run, name: str, plan: GroupReset) -> None:
    if plan.until:
        for effect in RANGE_EFFECTS:
            run.printer.say(effect)
        return
    dead_letters = 0
    has_filter = False
    if plan.replayed:
        status = run.reader.describe_group(name)
        dead_letters = _dead_letters(status, plan)
        options = filter(None, (status.group.options, status.group.topic_options.get(plan.topic)))
        has_filter = any(each.tags or each.where for each in options)
    for effect in reset_effects(plan.replayed, plan.skipped, dead_letters, has_filter=has_filter):
        run.printer.say(effect)


def _dead_letters(status: GroupStatus, plan: GroupReset) -> int:
    """Count the group's dead letters on the queues where it goes back."""
    rewound = {each.queue for each in plan.queues if each.replayed and not plan.until}
    return sum(each.dead_letters for each in status.queues if each.topic == plan.topic and each.queue in rewound)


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
    if done.until:
        verb = "Would apply" if dry_run else "Applying"
        # The count includes dead letters, redriven copies and what a filter leaves out.
        count = f"up to {counted(done.replayed, 'message')} of {done.topic}"
        printer.heading(f"{verb} {count} again for {group}, from {done.to} until {done.until}.")
        printer.say(REAPPLIED_SENDS)
        return
    if queues:
        printer.table(queues, PLAN_COLUMNS)
    verb = "Would reset" if dry_run else "Reset"
    counts = f"{done.replayed:,} messages replayed, at most {done.skipped:,} skipped"
    printer.heading(f"{verb} {group} on {done.topic} to {done.to}: {counts}.")
    if done.reapply:
        printer.say("Consumers with an inbox apply the replayed messages again.")
        printer.say(REAPPLIED_SENDS)
    elif done.replayed:
        printer.say(WITHOUT_REAPPLY)
