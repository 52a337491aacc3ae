"""`tallymq operation`: list, show, wait, cancel."""

import click

from tallymq.admin import NodeOperation
from tallymq.cli.command import Group, Run, confirm, dry_run_option, pass_run, yes_option
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.cli.plan import print_plan, say_plan
from tallymq.cli.printer import Column, item_of

NUMBER = click.IntRange(1, 2**63 - 1)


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


def come_back(number: int) -> str:
    """Return the hint on how to resume following an operation."""
    return f"Operation {number} continues in the background; `tallymq operation wait {number}` follows it again."


def follow(run: Run, number: int) -> NodeOperation:
    """Follow an operation to its end. Ctrl-C leaves it running and says how to come back."""
    try:
        return run.reader.wait_for_operation(number, progress=run.printer.say)
    except Failure as failure:
        if failure.exit is Exit.UNAVAILABLE:
            failure.hint = come_back(number)
        raise
    except KeyboardInterrupt:
        run.printer.say(come_back(number))
        raise


def ended_well(ended: NodeOperation) -> None:
    """Raise Failure unless the operation completed."""
    if ended.stage != "done":
        message = f"Operation {ended.operation} did not complete: {ended.text or 'no reason was given'}."
        hint = "Look at it with `tallymq operation show`, and at the nodes with `tallymq cluster health`."
        raise Failure(Exit.FAILURE, message, hint=hint)


@operation.command("list", examples=("tallymq operation list", "tallymq operation list --limit 5 -o json"))
@click.option("--limit", type=click.IntRange(1, 1_000), default=100, show_default=True, help="How many at most.")
@pass_run
def list_(run: Run, limit: int) -> None:
    """List operations, the newest first."""
    run.printer.list([*map(item_of, run.reader.list_operations(limit=limit))], LIST_COLUMNS, "No operations.")


@operation.command(examples=("tallymq operation show 4711",))
@click.argument("number", type=NUMBER, metavar="ID")
@pass_run
def show(run: Run, number: int) -> None:
    """Show the operation ID: its desired state, and how it ended."""
    run.printer.one(item_of(run.reader.describe_operation(number)), SHOW_COLUMNS)


@operation.command(examples=("tallymq operation wait 4711",))
@click.argument("number", type=NUMBER, metavar="ID")
@pass_run
def wait(run: Run, number: int) -> None:
    """Wait for the operation ID to end, showing its progress.

    Exits with 0 if it completed, and with 1 if it was cancelled or its token expired.
    """
    ended = follow(run, number)
    run.printer.one(item_of(ended), SHOW_COLUMNS)
    ended_well(ended)


@operation.command(examples=("tallymq operation cancel 4711 --dry-run", "tallymq operation cancel 4711 --yes"))
@click.argument("number", type=NUMBER, metavar="ID")
@dry_run_option
@yes_option
@click.option("--wait/--no-wait", "waits", default=True, help="Wait until it is undone.  [default: wait]")
@pass_run
def cancel(run: Run, number: int, dry_run: bool, yes: bool, waits: bool) -> None:
    """Undo the operation ID.

    A node that has joined is removed again, and a node that was to leave stays. The token becomes invalid.
    """
    planned = run.reader.cancel_operation(number, dry_run=True)
    if dry_run:
        print_plan(run.printer, {"operation": item_of(planned)["operation"]}, planned.steps)
        return
    say_plan(run, planned.steps)
    confirm(f"Cancel operation {number}?", yes=yes)
    begun = run.writer.cancel_operation(number)
    assert begun.operation is not None
    item = item_of(follow(run, number) if waits and not begun.operation.has_ended else begun.operation)
    run.printer.one(
        {"operation": item, "steps": item_of(begun)["steps"]} if run.printer.for_programs else item, SHOW_COLUMNS
    )
