"""`tallymq group reset`: move a group to another position on a topic."""

from __future__ import annotations

import getpass
import re
import secrets
from contextlib import suppress

import click

from tallymq._base.formats import time_text
from tallymq._transport.attempts import ACTS_AGAIN
from tallymq.cli.command import Command, Run, confirm, pass_run, yes_option
from tallymq.cli.printer import Column, Item, Printer
from tallymq.cli.values import moment, valid_text
from tallymq.proto import admin_pb2 as admin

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
    Column("FINISHED", "finished"),
)


def reset_item(reset: admin.GroupReset) -> Item:
    """Return an entry of a group's reset log as `-o json` prints it."""
    names = ("by", "topic", "to", "replayed", "skipped", "reapply", "finished")
    return {"time": time_text(reset.time_ms), **{name: getattr(reset, name) for name in names}}


@click.command(
    cls=Command,
    examples=(
        "tallymq group reset reports transfers --to '2h ago' --dry-run",
        "tallymq group reset reports transfers --to earliest --reapply",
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
@click.option("--dry-run", is_flag=True, help="Print the plan and change nothing.")
@yes_option
@pass_run
def reset(run: Run, name: str, topic: str, to: str, queue: int | None, reapply: bool, dry_run: bool, yes: bool) -> None:
    """Move the group NAME to another position on TOPIC. Its consumers may keep running.

    Messages before the position count as done. Those from it on are delivered again, even dead letters.

    TIME is `2h ago`, `2031-05-06 07:08` (local time), `2031-05-06T07:08:09Z`, or Unix seconds or milliseconds. A number
    of up to nine digits is an offset; write a larger one as `offset:N`.
    """
    request = admin.ResetGroupRequest(group=name, topic=topic, reapply=reapply, operator=_user(), dry_run=True)
    if queue is not None:
        request.queue = queue
    _set_target(request, to)
    if dry_run or not yes:
        plan = run.reader.call(request, admin.ResetGroupReply)
        _print(run.printer if dry_run else Printer("table", out=run.printer.err), request, plan)
        if dry_run:
            return
        confirm(f"Reset {name} on {topic}?", yes=yes)
    run.repeat_hint = ACTS_AGAIN
    request.dry_run, request.request_id = False, secrets.token_hex(16)
    _print(run.printer, request, run.writer.call(request, admin.ResetGroupReply))


def _set_target(request: admin.ResetGroupRequest, text: str) -> None:
    word = text.strip().lower()
    if word in ("earliest", "latest"):
        request.to = admin.RESET_TO_EARLIEST if word == "earliest" else admin.RESET_TO_LATEST
    elif match := re.fullmatch(r"([0-9]{1,9})|offset[: =]([0-9]{1,18})", word):
        request.to, request.offset = admin.RESET_TO_OFFSET, int(match[1] or match[2])
    elif word.isdigit() and request.HasField("queue"):
        raise click.BadParameter(f"write offset:{word} for an offset, or @{word} for a Unix time.", param_hint="--to")
    else:
        request.to, request.time_ms = admin.RESET_TO_TIME, moment(text)


def _user() -> str:
    with suppress(KeyError, OSError):
        return getpass.getuser().encode(errors="replace")[:OPERATOR_BYTES_MAX].decode(errors="ignore")
    return ""


def _print(printer: Printer, request: admin.ResetGroupRequest, reply: admin.ResetGroupReply) -> None:
    queues = [{column.key: getattr(each, column.key) for column in PLAN_COLUMNS} for each in reply.queues]
    done = reply.reset
    if printer.for_programs:
        printer.one({"group": request.group, **reset_item(done), "dry_run": request.dry_run, "queues": queues}, ())
        return
    if queues:
        printer.table(queues, PLAN_COLUMNS)
    verb = "Would reset" if request.dry_run else "Reset"
    counts = f"{done.replayed:,} messages replayed, at most {done.skipped:,} skipped"
    printer.heading(f"{verb} {request.group} on {done.topic} to {done.to}: {counts}.")
    if done.reapply:
        printer.say("Consumers with an inbox apply the replayed messages again.")
    elif done.replayed:
        printer.say("Consumers with an inbox skip the messages that they have applied, unless you add --reapply.")
