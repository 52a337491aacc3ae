"""`tallymq shard`: list, show, transfer, sync-time."""

import click

from tallymq._base.formats import time_text
from tallymq._shared.cluster.survey import Survey
from tallymq.admin import Replica, ReplicaProgress
from tallymq.admin._reading import read, read_all
from tallymq.cli.command import Group, Run, confirm, dry_run_option, pass_run, yes_option
from tallymq.cli.failure import after_change, refused_here
from tallymq.cli.plan import print_plan, say_plan
from tallymq.cli.printer import Column, Item, item_of
from tallymq.cli.values import valid_text
from tallymq.proto.refusals import Error


def shard_item(number: int, cluster_view: Survey) -> Item:
    """Return a shard as `-o json` prints it, from its leader or else its most advanced replica."""
    leader = cluster_view.leader(number)
    report = cluster_view.foremost(number)[1]
    behind = [_behind(peer) for peer in read_all(ReplicaProgress, report.peers)]
    known = [entries for entries in behind if entries is not None]
    unhealthy = sorted({replica.status.health for _, replica in cluster_view.replicas(number)} - {"ok"})
    return {
        "shard": number,
        "leader": leader[0].node if leader else None,
        "term": report.status.term,
        "voters": list(report.voters),
        "learners": list(report.learners),
        "base_index": report.base_index,
        "majority_index": report.status.majority_index,
        "applied_index": report.status.applied_index,
        "last_index": report.status.last_index,
        "behind_entries_max": max(known, default=0) if leader and len(known) == len(behind) else None,
        "in_doubt": report.status.in_doubt,
        "oldest_in_doubt_time": time_text(report.oldest_in_doubt_time_ms),
        "waiting_bytes": report.waiting_bytes,
        "health": "; ".join(unhealthy) or "ok",
    }


def copy_items(number: int, cluster_view: Survey) -> list[Item]:
    """Return a shard's replicas as `-o json` prints them, including voters and learners that do not answer."""
    leader = cluster_view.leader(number)
    known = {peer.node: peer for peer in read_all(ReplicaProgress, leader[1].peers)} if leader else {}
    replicas = {at.node: read(Replica, each, node=at.node) for at, each in cluster_view.replicas(number)}
    report = cluster_view.foremost(number)[1]
    return [
        _replica_item(name, replicas.get(name), known.get(name), leads=leader is not None and leader[0].node == name)
        for name in sorted({*report.voters, *report.learners, *replicas})
    ]


def _behind(peer: ReplicaProgress) -> int | None:
    """Return how far a replica lags; None until a new leader has learnt its match index."""
    return peer.behind_entries if peer.synced_index or not peer.behind_entries else None


def _replica_item(name: str, replica: Replica | None, peer: ReplicaProgress | None, *, leads: bool) -> Item:
    return {
        "node": name,
        "answers": replica is not None,
        "leads": leads,
        "takes_for_leader": replica.status.leader if replica else None,
        "applied_index": replica.status.applied_index if replica else None,
        "last_index": replica.status.last_index if replica else None,
        "synced_index": peer.synced_index if peer else None,
        "behind_entries": 0 if leads else _behind(peer) if peer else None,
        "silent_ms": item_of(peer)["silent_ms"] if peer else None,
        "waits_for_snapshot": peer.waits_for_snapshot if peer else None,
        "health": replica.status.health if replica else None,
    }


LIST_COLUMNS = (
    Column("SHARD", "shard", right=True),
    Column("LEADER", "leader"),
    Column("TERM", "term", right=True),
    Column("VOTERS", "voters"),
    Column("COMMIT", "majority_index", right=True),
    Column("LAST", "last_index", right=True),
    Column("BEHIND", "behind_entries_max", right=True),
    Column("IN DOUBT", "in_doubt", right=True),
    Column("HEALTH", "health"),
)
SHOW_COLUMNS = (
    *LIST_COLUMNS[:4],
    Column("LEARNERS", "learners"),
    Column("LOG BEGINS AFTER", "base_index"),
    Column("COMMIT", "majority_index"),
    Column("APPLIED", "applied_index"),
    Column("LAST", "last_index"),
    Column("IN DOUBT", "in_doubt"),
    Column("OLDEST IN DOUBT", "oldest_in_doubt_time"),
    Column("WAITING BYTES", "waiting_bytes"),
    Column("HEALTH", "health"),
)
COPY_COLUMNS = (
    Column("NODE", "node"),
    Column("ANSWERS", "answers"),
    Column("LEADS", "leads"),
    Column("FOLLOWS", "takes_for_leader"),
    Column("APPLIED", "applied_index", right=True),
    Column("LAST", "last_index", right=True),
    Column("BEHIND", "behind_entries", right=True),
    Column("SILENT MS", "silent_ms", right=True),
    Column("SNAPSHOT", "waits_for_snapshot"),
    Column("HEALTH", "health"),
)

shard = Group("shard", help="Shards and their replicas: list, inspect and add them.")


@shard.command("list", examples=("tallymq shard list", "tallymq --server a:7070,b:7070 shard list -o json"))
@pass_run
def list_(run: Run) -> None:
    """List all shards with their leader, their voters and the lag of the slowest replica."""
    cluster_view = run.reader.survey()
    run.printer.list([shard_item(number, cluster_view) for number in cluster_view.shard_numbers], LIST_COLUMNS, "")
    for answer in cluster_view.answers:
        if answer.silent:
            run.printer.say(f"{answer.node} does not answer: {answer.silent}.")


@shard.command(examples=("tallymq shard show 0",))
@click.argument("number", type=click.IntRange(0, 4_095), metavar="SHARD")
@pass_run
def show(run: Run, number: int) -> None:
    """Show one SHARD and its replicas."""
    cluster_view = run.reader.survey()
    if number not in cluster_view.shard_numbers:
        raise refused_here(Error.UNKNOWN_SHARD, f"The cluster has no shard {number}.", writes=False)
    item, replicas = shard_item(number, cluster_view), copy_items(number, cluster_view)
    run.printer.one({**item, "copies": replicas}, SHOW_COLUMNS)
    run.printer.section(replicas, COPY_COLUMNS)


@shard.command(examples=("tallymq shard transfer 0 node-2 --dry-run", "tallymq shard transfer 0 node-2 --yes"))
@click.argument("number", type=click.IntRange(0, 4_095), metavar="SHARD")
@click.argument("name", type=valid_text, metavar="NODE")
@dry_run_option
@yes_option
@pass_run
def transfer(run: Run, number: int, name: str, dry_run: bool, yes: bool) -> None:
    """Transfer the leadership of SHARD to NODE, which must be a voter that is up to date.

    Unlike an election after a crash, this causes no timeouts.
    """
    planned = run.reader.transfer_shard(number, name, dry_run=True)
    item = {"shard": number, "leader": planned.leader}
    if dry_run:
        print_plan(run.printer, item, planned.steps)
        return
    if planned.steps:
        say_plan(run, planned.steps)
        confirm(f"Hand shard {number} over to {name}?", yes=yes)
        item["leader"] = run.writer.transfer_shard(number, name).leader
    run.printer.one(
        {**item, "steps": [*map(item_of, planned.steps)]}, (Column("SHARD", "shard"), Column("LEADER", "leader"))
    )


@shard.command("sync-time", examples=("tallymq shard sync-time 0 2 --yes",))
@click.argument("numbers", type=click.IntRange(0, 4_095), nargs=-1, required=True, metavar="SHARD...")
@yes_option
@pass_run
def sync_time(run: Run, numbers: tuple[int, ...], yes: bool) -> None:
    """Set the time of each SHARD to that of the nodes' clocks, when `cluster health` says that it is off.

    Make sure that the clocks are right first. A step ahead ends leases and delivers delayed messages. After a step too
    far back, pruned inboxes reject new messages. The command fails unless this machine's clock agrees with the nodes'.
    """
    warning = "If the nodes' clocks are wrong, this ends leases and delivers delayed messages too early."
    confirm("Are the nodes' clocks right?", yes=yes, warning=warning)
    items: list[Item] = []
    for number in numbers:
        with after_change(f"The shards that you named before {number} have the new time." if items else ""):
            items.append({"shard": number, "step_ms": run.writer.sync_shard_time(number)})
    run.printer.list(items, (Column("SHARD", "shard", right=True), Column("STEP MS", "step_ms", right=True)), "")
