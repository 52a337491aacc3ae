"""`tallymq operation`: list, show, wait, cancel."""

from __future__ import annotations

import click

from tallymq._base.formats import time_text
from tallymq._cluster.progress import UNENDED
from tallymq.cli.command import Group, Run, confirm, pass_run
from tallymq.cli.plan import print_plan, say_plan, step_items
from tallymq.cli.printer import Column, Item
from tallymq.cli.progress import ended_well, follow
from tallymq.proto import admin_pb2 as admin

KINDS = {
    admin.OPERATION_KIND_ADD: "add",
    admin.OPERATION_KIND_REMOVE: "remove",
    admin.OPERATION_KIND_REPLACE: "replace",
}
STAGES = {
    admin.OPERATION_STAGE_RUNNING: "running",
    admin.OPERATION_STAGE_DONE: "done",
    admin.OPERATION_STAGE_CANCELLED: "cancelled",
    admin.OPERATION_STAGE_FAILED: "failed",
    admin.OPERATION_STAGE_CANCELLING: "cancelling",
}
NUMBER = click.IntRange(1, 2**63 - 1)


def operation_item(operation: admin.Operation) -> Item:
    """Return an operation as `-o json` prints it."""
    return {
        "operation": operation.operation,
        "kind": KINDS.get(operation.kind, "unknown"),
        "node": operation.node,
        "by": operation.by or None,
        "principal": operation.principal or None,
        "begun_time": time_text(operation.begun_time_ms),
        "stage": STAGES.get(operation.stage, "unknown"),
        "ended_time": time_text(operation.ended_time_ms),
        "text": operation.text or None,
        "wants": operation.wants or None,
        "unwanted": operation.unwanted or None,
        "waits_for": operation.waits_for or None,
        "token_end_time": time_text(operation.token_end_time_ms),
    }


LIST_COLUMNS = (
    Column("OPERATION", "operation", right=True),
    Column("KIND", "kind"),
    Column("NODE", "node"),
    Column("BY", "by"),
    Column("STAGE", "stage"),
    Column("BEGUN", "begun_time"),
    Column("ENDED", "ended_time"),
    Column("WHO", "principal"),
)
SHOW_COLUMNS = (
    *LIST_COLUMNS,
    Column("SAID", "text"),
    Column("NEW REPLICAS ON", "wants"),
    Column("NO REPLICAS ON", "unwanted"),
    Column("WAITS FOR", "waits_for"),
    Column("TOKEN ENDS", "token_end_time"),
)

operation = Group("operation", help="Membership operations, which the cluster completes by itself.")


@operation.command("list", examples=("tallymq operation list", "tallymq operation list --limit 5 -o json"))
@click.option("--limit", type=click.IntRange(1, 1_000), default=100, show_default=True, help="How many at most.")
@pass_run
def list_(run: Run, limit: int) -> None:
    """List operations, the newest first."""
    request = admin.ListOperationsRequest(limit=limit)
    found = run.read(lambda stubs: stubs.admin.ListOperations, request).operations
    run.printer.list([operation_item(each) for each in found], LIST_COLUMNS, "No operations.")


@operation.command(examples=("tallymq operation show 4711",))
@click.argument("number", type=NUMBER, metavar="ID")
@pass_run
def show(run: Run, number: int) -> None:
    """Show the operation ID: its desired state, and how it ended."""
    request = admin.GetOperationRequest(operation=number)
    found = run.read(lambda stubs: stubs.admin.GetOperation, request).operation
    run.printer.one(operation_item(found), SHOW_COLUMNS)


@operation.command(examples=("tallymq operation wait 4711",))
@click.argument("number", type=NUMBER, metavar="ID")
@pass_run
def wait(run: Run, number: int) -> None:
    """Wait for the operation ID to end, showing its progress.

    Exits with 0 if it completed, and with 1 if it was cancelled or its token expired.
    """
    ended = follow(run, number)
    run.printer.one(operation_item(ended), SHOW_COLUMNS)
    ended_well(ended)


@operation.command(examples=("tallymq operation cancel 4711 --dry-run", "tallymq operation cancel 4711 --yes"))
@click.argument("number", type=NUMBER, metavar="ID")
@click.option("--dry-run", is_flag=True, help="Only show what would be done.")
@click.option("--yes", is_flag=True, help="Do not ask.")
@click.option("--wait/--no-wait", "waits", default=True, help="Wait until it is undone.  [default: wait]")
@pass_run
def cancel(run: Run, number: int, dry_run: bool, yes: bool, waits: bool) -> None:
    """Undo the operation ID.

    A node that has joined is removed again, and a node that was to leave stays. The token becomes invalid.
    """
    request = admin.CancelOperationRequest(operation=number, dry_run=True)
    planned = run.read(lambda stubs: stubs.admin.CancelOperation, request)
    if dry_run:
        print_plan(run.printer, {"operation": operation_item(planned.operation)}, planned.steps)
        return
    say_plan(run, planned.steps)
    confirm(f"Cancel operation {number}?", yes=yes)
    request.dry_run = False
    begun = run.write(lambda stubs: stubs.admin.CancelOperation, request)
    ended = begun.operation
    if waits and ended.stage in UNENDED:
        ended = follow(run, number)
    if run.printer.for_programs:
        run.printer.one({"operation": operation_item(ended), "steps": step_items(begun.steps)}, ())
    else:
        run.printer.one(operation_item(ended), SHOW_COLUMNS)
