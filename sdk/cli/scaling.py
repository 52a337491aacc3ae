"""`tallymq shard add`, `shard set-replication-factor`, `shard moves`, `node set-zone`, `drain` and `undrain`."""

import time
from collections.abc import Iterator, Mapping

import click

from tallymq._base.formats import plain_text
from tallymq._shared.cluster.zones import member_zones
from tallymq.admin import ClusterSize
from tallymq.cli.command import Run, confirm, dry_run_option, pass_run, yes_option
from tallymq.cli.failure import after_change
from tallymq.cli.node import node
from tallymq.cli.node_changes import change_options
from tallymq.cli.plan import print_plan, say_plan
from tallymq.cli.printer import Column, Item, item_of
from tallymq.cli.shard import shard
from tallymq.cli.values import valid_text

POLL_S = 0.5
SIZE_COLUMNS = (Column("SHARDS", "shards"), Column("REPLICATION FACTOR", "replication_factor"))
DRAIN_COLUMNS = (Column("NODE", "node"), Column("DRAINED", "drained"))


@shard.command(examples=("tallymq shard add 8 --dry-run", "tallymq shard add --total 12 --yes"))
@click.argument("count", type=click.IntRange(1, 4_096))
@click.option("--total", is_flag=True, help="Grow to COUNT shards in all. This is safe to repeat.")
@change_options
@pass_run
def add(run: Run, count: int, total: bool, dry_run: bool, yes: bool, waits: bool) -> None:
    """Add COUNT shards to the running cluster, at most 256 at a time.

    New topics and queues go to the shards with the fewest queues. Existing queues stay where they are.
    """
    present = run.reader.resize_cluster(dry_run=True).shard_count
    wanted = count if total else present + count
    question = f"Grow from {present} to {wanted} shards?"
    warning = "Shards cannot be removed again."
    _resize(run, question, warning, dry_run=dry_run, yes=yes, waits=waits, shard_count=wanted)


@shard.command("set-replication-factor", examples=("tallymq shard set-replication-factor 3 --dry-run",))
@click.argument("factor", type=click.IntRange(3, 5))
@change_options
@pass_run
def set_replication_factor(run: Run, factor: int, dry_run: bool, yes: bool, waits: bool) -> None:
    """Keep FACTOR replicas, 3 to 5, of every shard but shard 0.

    Nodes beyond that number add capacity.
    """
    question = f"Keep {factor} replicas of each shard?"
    _resize(run, question, dry_run=dry_run, yes=yes, waits=waits, replication_factor=factor)


@shard.command(examples=("tallymq shard moves", "tallymq shard moves --wait"))
@click.option("--wait", "waits", is_flag=True, help="Wait until no moves are left.")
@pass_run
def moves(run: Run, waits: bool) -> None:
    """Show the shard count, the replication factor and the replicas that have yet to move."""
    _print_size(run, run.reader.resize_cluster(dry_run=True), waits=waits)


@node.command(
    "set-zone",
    examples=("tallymq node set-zone node-4=east --dry-run", "tallymq node set-zone node-4=a node-5=b --yes"),
)
@click.argument("pairs", metavar="NAME=ZONE...", nargs=-1, required=True, type=valid_text)
@change_options
@pass_run
def set_zone(run: Run, pairs: tuple[str, ...], dry_run: bool, yes: bool, waits: bool) -> None:
    """Set the zones of nodes, and move replicas to match.

    Give all changes in one command, so that no replica moves twice. NAME= removes a node's zone.
    """
    zones = _parse_zones(pairs)
    change = run.reader.set_zones(zones, dry_run=True)
    present = member_zones(run.reader.survey())
    for line in (*_zone_changes(present, zones), *change.warnings):
        run.printer.say(plain_text(line))
    if not dry_run:
        if change.steps:
            say_plan(run, change.steps)
        confirm(f"Set the zone of {', '.join(zones)}?", yes=yes)
        change = run.writer.set_zones(zones)
        if waits:
            with after_change("The zones are stored: `tallymq shard moves --wait` follows the replicas."):
                _wait_for_moves(run, run.reader.resize_cluster(dry_run=True))
    if run.printer.for_programs or (dry_run and change.steps):
        print_plan(run.printer, item_of(change), change.steps)
    else:
        run.printer.heading("No replica would move." if dry_run else "The zones are set.")


@node.command(examples=("tallymq node drain node-2 --dry-run", "tallymq node drain node-2 --yes"))
@click.argument("name", type=valid_text)
@dry_run_option
@yes_option
@pass_run
def drain(run: Run, name: str, dry_run: bool, yes: bool) -> None:
    """Prepare the node NAME for maintenance: it keeps its replicas, but leads nothing.

    Rejected if stopping it would leave a shard without a quorum. The node stays drained when it restarts.
    """
    steps = run.reader.drain_node(name, dry_run=True)
    if dry_run:
        print_plan(run.printer, {"node": name, "drained": False}, steps)
        return
    if steps:
        say_plan(run, steps)
    confirm(f"Drain {name}?", yes=yes)
    steps = run.writer.drain_node(name)
    run.printer.one({"node": name, "drained": True, "steps": [*map(item_of, steps)]}, DRAIN_COLUMNS)
    run.printer.say(f"{name} can be stopped. Afterwards run `tallymq node undrain {name}`.")


@node.command(examples=("tallymq node undrain node-2",))
@click.argument("name", type=valid_text)
@pass_run
def undrain(run: Run, name: str) -> None:
    """Let the drained node NAME lead shards again."""
    run.writer.undrain_node(name)
    run.printer.one({"node": name, "drained": False, "steps": []}, DRAIN_COLUMNS)


def _parse_zones(pairs: tuple[str, ...]) -> dict[str, str]:
    zones: dict[str, str] = {}
    for pair in ",".join(each.strip(", ") for each in pairs).split(","):
        name, equals, zone = map(str.strip, pair.partition("="))
        if not name or not equals or "=" in zone:
            raise click.UsageError(f"{pair!r} is not NAME=ZONE, as in node-4=east.")
        if zones.setdefault(name, zone) != zone:
            raise click.UsageError(f"{name} is given two zones.")
    return zones


def _zone_changes(present: Mapping[str, str], wanted: Mapping[str, str]) -> Iterator[str]:
    """Yield each node's old and new zone, and then the zones that no node has yet, which may be mistyped."""
    for name, zone in wanted.items():
        old = present.get(name, "")
        change = "stays" if zone == old else f"changes from {old or '(none)'} to"
        yield f"The zone of {name} {change} {zone or '(none)'}."
    if known := sorted(set(present.values()) - {""}):
        for zone in sorted(set(wanted.values()) - {"", *known}):
            yield f"Zone {zone} is new. The present zones are: {', '.join(known)}."


def _resize(run: Run, question: str, warning: str = "", *, dry_run: bool, yes: bool, waits: bool, **size: int) -> None:
    planned = run.reader.resize_cluster(dry_run=True, **size)
    if dry_run:
        _print_size(run, planned, waits=False)
        return
    if planned.steps:
        say_plan(run, planned.steps)
    confirm(question, yes=yes, warning=warning)
    resized = run.writer.resize_cluster(dry_run=False, **size)
    with after_change("The change is stored, so do not repeat it: `tallymq shard moves --wait` follows it."):
        _print_size(run, resized, waits=waits)


def _wait_for_moves(run: Run, size: ClusterSize) -> ClusterSize:
    said = ""
    while size.steps:
        shards = {number for step in size.steps for number in step.shards}
        nodes = ", ".join(sorted({step.node for step in size.steps}))
        if said != (progress := f"Moving replicas of {len(shards)} of {size.shard_count} shards, on {nodes}."):
            run.printer.say(said := progress)
        time.sleep(POLL_S)
        size = run.reader.resize_cluster(dry_run=True)
    return size


def _print_size(run: Run, size: ClusterSize, *, waits: bool) -> None:
    """Print the cluster's size and its remaining moves, if `waits` only once there are none."""
    if waits:
        size = _wait_for_moves(run, size)
    item: Item = {"shards": size.shard_count, "replication_factor": size.replication_factor}
    if not run.printer.for_programs:
        run.printer.one(item, SIZE_COLUMNS)
    if run.printer.for_programs or size.steps:
        print_plan(run.printer, item, size.steps)
