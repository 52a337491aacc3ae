"""`tallymq node`: add, remove, replace."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

import click

from tallymq._shared.cluster.joining import PLACE, data_option
from tallymq.admin import Admin, NodeChange
from tallymq.cli.certs import read_ca_key
from tallymq.cli.command import Run, dry_run_option, parameters, pass_run, yes_option
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.cli.machines import CONFIG_DIR, absolute_path, new_folder
from tallymq.cli.node import node
from tallymq.cli.node_folder import NodeFolder, plan_folder, write_token
from tallymq.cli.operation import SHOW_COLUMNS, come_back, ended_well, follow
from tallymq.cli.plan import confirm_steps, print_plan, say_plan
from tallymq.cli.printer import item_of
from tallymq.cli.values import duration_between, length, valid_text
from tallymq.proto.refusals import Error

REBALANCE_HINT = "After the last change of nodes, run `tallymq cluster rebalance` to share the load."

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
folder_options = parameters(
    click.option("--host", type=valid_text, metavar="HOST[:PORT]", help="Write a folder for the new machine at HOST."),
    click.option("--ca-key", type=click.Path(path_type=Path), metavar="FILE",
                 help="Put the CA's key into the folder, so that the node can sign certificates."),
    click.option("--out", type=click.Path(path_type=Path), help="The folder to create.  [default: the node's name]"),
    click.option("--config-dir", type=absolute_path, metavar="PATH",
                 help=f"Where the folder will be on the machine.  [default: {CONFIG_DIR}]"),
)  # fmt: skip


@dataclass(frozen=True)
class _Newcomer:
    """The new node, and the options for its folder. Raises UsageError."""

    name: str
    host: str | None
    ca_key: Path | None
    out: Path | None
    config_dir: PurePosixPath | None

    def __post_init__(self) -> None:
        if self.host is None and (self.ca_key or self.out or self.config_dir):
            raise click.UsageError("--ca-key, --out and --config-dir need --host.")
        if self.host is not None and (not self.host or {"/", "=", ","}.intersection(self.host)):
            raise click.UsageError(f"--host {self.host!r} is not HOST[:PORT]. A zone goes into --zone.")

    def folder(self, run: Run) -> NodeFolder | None:
        """Return what to write, if anything. Raises Failure, UsageError."""
        if self.host is None:
            return None
        key = read_ca_key(self.ca_key.expanduser(), run.reader.get_authority() or "") if self.ca_key else b""
        return plan_folder(run.reader.survey(), self.name, self.host, self.config_dir or PurePosixPath(CONFIG_DIR), key)


@node.command(
    examples=(
        "tallymq node add node-4 --host mq4.example.com",
        "tallymq node add node-4 --dry-run",
        "tallymq node add node-4 --zone room-2 --token-lifetime 15m",
        "tallymq node add node-4 --yes --no-wait -o json",
    )
)
@click.argument("name", type=valid_text)
@folder_options
@token_options
@change_options
@pass_run
def add(
    run: Run, name: str, host: str | None, ca_key: Path | None, out: Path | None, config_dir: PurePosixPath | None,
    zone: str, token_lifetime: int, dry_run: bool, yes: bool, waits: bool,
) -> None:  # fmt: skip
    """Add a new machine as the node NAME, and give it its replicas.

    With --host, writes a folder like those of `tallymq cluster init`, with the settings of the other nodes and a
    single-use token that expires. Without it, prints the token, only once, and a command to run on the new machine.
    """

    def change(admin: Admin, dry_run: bool) -> NodeChange:
        return admin.add_node(name, zone=zone, token_lifetime=length(token_lifetime), dry_run=dry_run)

    newcomer = _Newcomer(name, host, ca_key, out, config_dir)
    _admit(run, change, newcomer, f"Add {name}?", dry_run=dry_run, yes=yes, waits=waits)
    if not dry_run:
        run.printer.say(REBALANCE_HINT)


@node.command(
    examples=(
        "tallymq node replace node-2 node-4 --dry-run",
        "tallymq node replace node-2 node-4 --host mq4.example.com --ca-key tallymq-cluster/ca-key.pem",
        "tallymq node replace node-2 node-2           # it lost its disk",
    )
)
@click.argument("old", type=valid_text)
@click.argument("new", type=valid_text)
@folder_options
@token_options
@change_options
@pass_run
def replace(
    run: Run, old: str, new: str, host: str | None, ca_key: Path | None, out: Path | None,
    config_dir: PurePosixPath | None, zone: str, token_lifetime: int, dry_run: bool, yes: bool, waits: bool,
) -> None:  # fmt: skip
    """Replace the node OLD with a new machine, as the node NEW.

    OLD keeps its replicas until NEW has joined. Give the same name twice for a node that lost its disk; its old
    replicas are then removed at once. The new machine joins as for `tallymq node add`.
    """

    def change(admin: Admin, dry_run: bool) -> NodeChange:
        return admin.replace_node(old, new, zone=zone, token_lifetime=length(token_lifetime), dry_run=dry_run)

    newcomer = _Newcomer(new, host, ca_key, out, config_dir)
    _admit(run, change, newcomer, f"Replace {old} by {new}?", dry_run=dry_run, yes=yes, waits=waits)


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
    question = f"Remove all replicas from {name}?"
    confirm_steps(question, planned.steps, lambda: run.reader.remove_node(name, dry_run=True).steps, yes=yes)
    begun = run.writer.remove_node(name)
    if run.printer.for_programs:
        run.printer.one({key: item_of(begun)[key] for key in ("operation", "steps")}, ())
    _wait_for_end(run, begun, waits=waits)
    if waits:
        run.printer.say(f"{name} is no longer a member: stop it. The other nodes hold all its data.")
    run.printer.say(REBALANCE_HINT)


def _admit(
    run: Run,
    change: Callable[[Admin, bool], NodeChange],
    newcomer: _Newcomer,
    question: str,
    *,
    dry_run: bool,
    yes: bool,
    waits: bool,
) -> None:
    """Show the plan, ask for confirmation, start the operation, and print how the new machine joins."""
    try:
        planned = change(run.reader, True)
    except Failure as failure:
        failure.definite = True if failure.name == Error.NO_AUTHORITY else failure.definite
        raise
    folder = newcomer.folder(run)
    if dry_run:
        print_plan(run.printer, item_of(planned), planned.steps)
        return
    say_plan(run, planned.steps)
    if newcomer.host is None and any(setup.public_listeners for setup in run.reader.survey().setups.values()):
        run.printer.say("With --host, the new machine would get a settings file like its peers', for the systemd unit.")
    if folder is not None:
        run.printer.say(f"{newcomer.name} will be at {folder.machine.address()}, which must lead to that node alone.")
    if newcomer.ca_key:
        run.printer.say(f"{newcomer.name} gets the CA's key.")
    confirm_steps(question, planned.steps, lambda: change(run.reader, True).steps, yes=yes)
    if folder is None:
        data = data_option(run.reader.survey())
        begun = change(run.writer, False)
        _print_command(run, begun, data)
    else:
        out = (newcomer.out or Path(newcomer.name)).expanduser()
        # Written first, so that a folder that cannot be written leaves no operation behind.
        with new_folder(out, "Move it away, or choose another --out.") as draft:
            folder.write(draft)
            begun = change(run.writer, False)
        _complete_folder(run, begun, folder, out)
    run.printer.flush()
    _wait_for_end(run, begun, waits=waits)


def _complete_folder(run: Run, begun: NodeChange, folder: NodeFolder, out: Path) -> None:
    assert begun.token is not None
    try:
        write_token(out, begun.token)
    except OSError as error:
        message = f"The operation has begun, but its token cannot be written to {out}: {error.strerror}."
        raise Failure(Exit.FAILURE, message, hint="Cancel it with `tallymq operation cancel`.") from error
    if run.printer.for_programs:
        run.printer.one({**item_of(begun), "folder": str(out)}, ())
    for line in folder.instructions(out):
        run.printer.say(line)


def _print_command(run: Run, begun: NodeChange, data: str) -> None:
    # Before waiting: the token is stored nowhere else.
    if run.printer.for_programs:
        run.printer.one(item_of(begun), ())
    else:
        run.printer.say(
            f"Run this on the new machine, {PLACE} being where the other nodes reach it, and give it the token,"
        )
        run.printer.say("shown this once, as its first line:")
        run.printer.heading(f"{begun.join_command}{data}\n{begun.token}")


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
