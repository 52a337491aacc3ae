"""`tallymq node`: add, remove, replace."""

from __future__ import annotations

from collections.abc import Callable

import click

from tallymq._cluster.joining import PLACE
from tallymq.admin import Admin, NodeChange
from tallymq.cli.command import Run, confirm, dry_run_option, parameters, pass_run, yes_option
from tallymq.cli.failure import Failure
from tallymq.cli.node import node
from tallymq.cli.operation import SHOW_COLUMNS, come_back, ended_well, follow
from tallymq.cli.plan import print_plan, say_plan
from tallymq.cli.printer import item_of
from tallymq.cli.values import duration_between, length, valid_text
from tallymq.proto.refusals import Error

token_lifetime = duration_between(1_000, 604_800_000)


change_options = parameters(
    dry_run_option,
    yes_option,
    click.option("--wait/--no-wait", "waits", default=True, help="Wait for the end.  [default: wait]"),
)
token_options = parameters(
    click.option("--zone", type=valid_text, default="", metavar="ZONE", help="The node's failure domain."),
    click.option(
        "--token-lifetime",
        type=token_lifetime,
        default="1h",
        show_default=True,
        metavar="DURATION",
        help="How long the token is valid, 1s to 7d.",
    ),
)


@node.command(
    examples=(
        "tallymq node add node-4 --dry-run",
        "tallymq node add node-4 --zone room-2 --token-lifetime 15m",
        "tallymq node add node-4 --yes --no-wait -o json",
    )
)
@click.argument("name", type=valid_text)
@token_options
@change_options
@pass_run
def add(run: Run, name: str, zone: str, token_lifetime: int, dry_run: bool, yes: bool, waits: bool) -> None:
    """Add a new machine as the node NAME, and give it its replicas.

    Prints the command to run on the new machine, and a single-use token that expires and is shown only once.
    """

    def change(admin: Admin, dry_run: bool) -> NodeChange:
        return admin.add_node(name, zone=zone, token_lifetime=length(token_lifetime), dry_run=dry_run)

    _admit(run, change, f"Add {name}?", dry_run=dry_run, yes=yes, waits=waits)


@node.command(
    examples=(
        "tallymq node replace node-2 node-4 --dry-run",
        "tallymq node replace node-2 node-4",
        "tallymq node replace node-2 node-2           # it lost its disk",
    )
)
@click.argument("old", type=valid_text)
@click.argument("new", type=valid_text)
@token_options
@change_options
@pass_run
def replace(
    run: Run, old: str, new: str, zone: str, token_lifetime: int, dry_run: bool, yes: bool, waits: bool
) -> None:
    """Replace the node OLD with a new machine, as the node NEW.

    OLD keeps its replicas until NEW has joined. Give the same name twice for a node that lost its disk; its old
    replicas are then removed at once.
    """

    def change(admin: Admin, dry_run: bool) -> NodeChange:
        return admin.replace_node(old, new, zone=zone, token_lifetime=length(token_lifetime), dry_run=dry_run)

    _admit(run, change, f"Replace {old} by {new}?", dry_run=dry_run, yes=yes, waits=waits)


@node.command(examples=("tallymq node remove node-4 --dry-run", "tallymq node remove node-4 --yes"))
@click.argument("name", type=valid_text)
@change_options
@pass_run
def remove(run: Run, name: str, dry_run: bool, yes: bool, waits: bool) -> None:
    """Remove the node NAME and its replicas from the cluster.

    Rejected if a shard would lose its quorum or its last replica. Stop the node afterwards.
    """
    planned = run.reader.remove_node(name, dry_run=True)
    if dry_run:
        print_plan(run.printer, {"operation": None}, planned.steps)
        return
    # Learn the other nodes' addresses, since the one that leaves may be the only server.
    run.reader.survey()
    say_plan(run, planned.steps)
    confirm(f"Remove all replicas from {name}?", yes=yes)
    begun = run.writer.remove_node(name)
    if run.printer.for_programs:
        run.printer.one({key: item_of(begun)[key] for key in ("operation", "steps")}, ())
    _wait_for_end(run, begun, waits=waits)
    if waits:
        run.printer.say(f"{name} is no longer a member: stop it. The other nodes hold all its data.")


def _admit(
    run: Run, change: Callable[[Admin, bool], NodeChange], question: str, *, dry_run: bool, yes: bool, waits: bool
) -> None:
    """Show the plan, ask for confirmation, start the operation, and print how the new machine joins."""
    try:
        planned = change(run.reader, True)
    except Failure as failure:
        failure.definite = True if failure.name == Error.NO_AUTHORITY else failure.definite
        raise
    if dry_run:
        print_plan(run.printer, item_of(planned), planned.steps)
        return
    say_plan(run, planned.steps)
    confirm(question, yes=yes)
    begun = change(run.writer, False)
    # Before waiting: the token is stored nowhere else.
    if run.printer.for_programs:
        run.printer.one(item_of(begun), ())
    else:
        run.printer.say(
            f"Run this on the new machine, {PLACE} being where the other nodes reach it, and give it the token,"
        )
        run.printer.say("shown this once, as its first line:")
        run.printer.heading(f"{begun.join_command}\n{begun.token}")
    run.printer.flush()
    _wait_for_end(run, begun, waits=waits)


def _wait_for_end(run: Run, change: NodeChange, *, waits: bool) -> None:
    """Follow the operation unless --no-wait was given. The JSON output has already been printed."""
    assert change.operation is not None
    if not waits:
        run.printer.say(come_back(change.operation.operation))
        return
    ended = change.operation if change.operation.has_ended else follow(run, change.operation.operation)
    if not run.printer.for_programs:
        run.printer.one(item_of(ended), SHOW_COLUMNS)
    ended_well(ended)
