"""`tallymq node`: add, remove, replace."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeVar

import click

from tallymq._cluster.joining import PLACE, admitting, join_command
from tallymq._cluster.progress import UNENDED
from tallymq._cluster.survey import Survey
from tallymq._transport.attempts import ACTS_AGAIN
from tallymq.cli.command import Run, confirm, pass_run
from tallymq.cli.connection import Choose
from tallymq.cli.failure import refused_here
from tallymq.cli.node import node
from tallymq.cli.operation import SHOW_COLUMNS, operation_item
from tallymq.cli.plan import print_plan, say_plan, step_items
from tallymq.cli.printer import Item
from tallymq.cli.progress import come_back, ended_well, follow
from tallymq.cli.survey import survey
from tallymq.cli.values import duration, valid_text
from tallymq.exceptions import Refused
from tallymq.proto import admin_pb2 as admin

LIFETIME_MS_MIN, LIFETIME_MS_MAX = 1_000, 604_800_000

Function = TypeVar("Function", bound=Callable[..., object])
Request = TypeVar("Request", admin.AddNodeRequest, admin.ReplaceNodeRequest)
Reply = TypeVar("Reply", admin.AddNodeReply, admin.ReplaceNodeReply)


def token_lifetime(text: str) -> int:
    """Parse a token lifetime of 1 s to 7 days into milliseconds. Raises BadParameter."""
    lifetime_ms = duration(text)
    if not LIFETIME_MS_MIN <= lifetime_ms <= LIFETIME_MS_MAX:
        raise click.BadParameter(f"{text!r} is not between 1s and 7d.")
    return lifetime_ms


def change_options(function: Function) -> Function:
    """Add the options that all membership changes take."""
    for option in (
        click.option("--wait/--no-wait", "waits", default=True, help="Wait for the end.  [default: wait]"),
        click.option("--yes", is_flag=True, help="Do not ask."),
        click.option("--dry-run", is_flag=True, help="Only show what would be done."),
    ):
        function = option(function)
    return function


def token_options(function: Function) -> Function:
    """Add the options of the changes that admit a new machine."""
    for option in (
        click.option(
            "--token-lifetime",
            type=token_lifetime,
            default="1h",
            show_default=True,
            metavar="DURATION",
            help="How long the token is valid, 1s to 7d.",
        ),
        click.option("--zone", type=valid_text, default="", metavar="ZONE", help="The node's failure domain."),
    ):
        function = option(function)
    return function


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
    request = admin.AddNodeRequest(node=name, zone=zone, token_lifetime_ms=token_lifetime)
    _admit(run, lambda stubs: stubs.admin.AddNode, request, f"Add {name}?", dry_run=dry_run, yes=yes, waits=waits)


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
    request = admin.ReplaceNodeRequest(node=old, by=new, zone=zone, token_lifetime_ms=token_lifetime)
    question = f"Replace {old} by {new}?"
    _admit(run, lambda stubs: stubs.admin.ReplaceNode, request, question, dry_run=dry_run, yes=yes, waits=waits)


@node.command(examples=("tallymq node remove node-4 --dry-run", "tallymq node remove node-4 --yes"))
@click.argument("name", type=valid_text)
@change_options
@pass_run
def remove(run: Run, name: str, dry_run: bool, yes: bool, waits: bool) -> None:
    """Remove the node NAME and its replicas from the cluster.

    Rejected if a shard would lose its quorum or its last replica. Stop the node afterwards.
    """
    request = admin.RemoveNodeRequest(node=name, dry_run=True)
    planned = run.read(lambda stubs: stubs.admin.RemoveNode, request)
    if dry_run:
        print_plan(run.printer, {"operation": None}, planned.steps)
        return
    cluster_view = survey(run)
    say_plan(run, planned.steps)
    confirm(f"Remove all replicas from {name}?", yes=yes)
    request.dry_run = False
    begun = run.write(lambda stubs: stubs.admin.RemoveNode, request)
    if run.printer.for_programs:
        run.printer.one({"operation": operation_item(begun.operation), "steps": step_items(begun.steps)}, ())
    _wait_for_end(run, begun.operation, cluster_view, waits=waits)
    if waits:
        run.printer.say(f"{name} is no longer a member: stop it. The other nodes hold all its data.")


def _item(operation: admin.Operation | None, token: str, command: str) -> Item:
    return {
        "operation": operation_item(operation) if operation is not None else None,
        "token": token or None,
        "join_command": command or None,
    }


def _admit(
    run: Run,
    choose: Choose[Request, Reply],
    request: Request,
    question: str,
    *,
    dry_run: bool,
    yes: bool,
    waits: bool,
) -> None:
    """Show the plan, ask for confirmation, start the operation, and print how the new machine joins."""
    cluster_view = survey(run)
    try:
        join_addresses = admitting(cluster_view)
    except Refused as error:
        raise refused_here(error.name, error.message) from None
    request.dry_run = True
    planned = run.read(choose, request)
    if dry_run:
        print_plan(run.printer, _item(None, "", ""), planned.steps)
        return
    say_plan(run, planned.steps)
    confirm(question, yes=yes)
    request.dry_run, run.repeat_hint = False, ACTS_AGAIN
    begun = run.write(choose, request)
    _print_joining(run, begun, join_addresses)
    _wait_for_end(run, begun.operation, cluster_view, waits=waits)


def _print_joining(run: Run, begun: admin.AddNodeReply | admin.ReplaceNodeReply, addresses: str) -> None:
    """Print the join command and token before waiting: the token is stored nowhere else."""
    command = join_command(addresses)
    if run.printer.for_programs:
        item = _item(begun.operation, begun.token, command)
        run.printer.one({**item, "steps": step_items(begun.steps)}, ())
    else:
        run.printer.say(
            f"Run this on the new machine, {PLACE} being where the other nodes reach it, and give it the token,"
        )
        run.printer.say("shown this once, as its first line:")
        run.printer.heading(command)
        run.printer.heading(begun.token)
    run.printer.flush()


def _wait_for_end(run: Run, begun: admin.Operation, cluster_view: Survey, *, waits: bool) -> None:
    """Follow the operation unless --no-wait was given. The JSON output has already been printed."""
    if not waits:
        run.printer.say(come_back(begun.operation))
        return
    ended = follow(run, begun.operation, cluster_view) if begun.stage in UNENDED else begun
    if not run.printer.for_programs:
        run.printer.one(operation_item(ended), SHOW_COLUMNS)
    ended_well(ended)


CHANGES: Sequence[click.Command] = (add, remove, replace)
"""The commands that this module adds to `tallymq node`."""
