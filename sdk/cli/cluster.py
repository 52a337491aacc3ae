"""`tallymq cluster`: status, health, rebalance, finish-upgrade, erase."""

import time
from dataclasses import replace
from typing import Any

import click

from tallymq._base.formats import plain_text, size_text
from tallymq._shared.cluster.setup import NAME_OTHERS
from tallymq.admin import ClusterHealth, ClusterStatus, Erasure, NodeErasure, ShardStatus
from tallymq.cli.command import Group, Run, confirm, pass_run, yes_option
from tallymq.cli.context import update_command
from tallymq.cli.exits import Exit
from tallymq.cli.failure import after_change
from tallymq.cli.printer import Column, Item, item_of, renamed
from tallymq.cli.rebalance.command import rebalance
from tallymq.cli.values import show_duration


def status_item(found: ClusterStatus) -> dict[str, Any]:
    """Return the state of a cluster as `-o json` prints it."""
    nodes = [{column.key: getattr(node, column.key) for column in NODE_COLUMNS} for node in found.nodes]
    return item_of(found, nodes=nodes, shards=[*map(_shard_item, sorted(found.shards, key=lambda each: each.shard))])


def _shard_item(shard: ShardStatus) -> Item:
    """Return a shard's item. A node without a replica knows only the leader."""
    item = item_of(shard, health=shard.health if shard.leader or shard.health != "ok" else "no leader")
    unknown = () if shard.last_index else ("majority_index", "applied_index", "last_index", "in_doubt")
    return renamed(item, commit_index="majority_index") | dict.fromkeys(unknown)


STATUS_COLUMNS = (Column("CLUSTER", "cluster"), Column("ANSWERED BY", "node"), Column("VERSION", "version"))
NODE_COLUMNS = (
    Column("NODE", "node"),
    Column("CLIENTS", "client_address"),
    Column("PEERS", "peer_address"),
    Column("CONNECTED", "connected"),
)
SHARD_COLUMNS = (
    Column("SHARD", "shard", right=True),
    Column("LEADER", "leader"),
    Column("TERM", "term", right=True),
    Column("COMMIT", "majority_index", right=True),
    Column("APPLIED", "applied_index", right=True),
    Column("LAST", "last_index", right=True),
    Column("IN DOUBT", "in_doubt", right=True),
    Column("HEALTH", "health"),
)

cluster = Group("cluster", help="The cluster: its nodes and shards.")
cluster.add_command(rebalance)


@cluster.command(examples=("tallymq cluster status", "tallymq --server b:7070 cluster status -o json"))
@pass_run
def status(run: Run) -> None:
    """Show nodes and shards as the answering node sees them."""
    item = status_item(run.reader.cluster_status())
    run.printer.one(item, STATUS_COLUMNS)
    run.printer.section(item["nodes"], NODE_COLUMNS)
    run.printer.section(item["shards"], SHARD_COLUMNS)


def health_item(found: ClusterHealth) -> Item:
    """Return the health report as `-o json` prints it. `may_sleep` is a second key for `healthy`."""
    return {"may_sleep": found.healthy, **item_of(found)}


def _with_context_advice(run: Run, found: ClusterHealth) -> ClusterHealth:
    """Add the command that updates the context to the findings about its servers that have left the cluster."""
    stale = [each for each in found.findings if each.action.lower().endswith(NAME_OTHERS)]
    if not stale or (name := run.context_of_servers) is None:
        return found
    advice = f" To update the context, run `{update_command(name, run.reader.survey())}`."
    findings = [replace(each, action=each.action + advice) if each in stale else each for each in found.findings]
    return replace(found, findings=tuple(findings))


HEALTH_COLUMNS = (
    Column("HEALTHY", "healthy"),
    Column("CLUSTER", "cluster"),
    Column("NODES ANSWERING", "answering"),
    Column("SHARDS LED", "led"),
    Column("NODES THAT MAY BE LOST", "spare_nodes"),
    Column("IN DOUBT", "in_doubt"),
    Column("OLDEST IN DOUBT", "oldest_in_doubt_ms", show_duration),
)


@cluster.command(examples=("tallymq cluster health", "tallymq --server a:7070,b:7070 cluster health -o json"))
@click.pass_context
@pass_run
def health(run: Run, ctx: click.Context) -> None:
    """Ask every node, and report what is wrong and what to do.

    Exits with 0 if all is well, 1 if there is a problem, and 5 if no node could be reached.
    """
    found = _with_context_advice(run, run.reader.cluster_health())
    item = health_item(found)
    if run.printer.for_programs:
        run.printer.one(item, ())
    else:
        answering = f"{item['nodes_answering']} of {item['nodes']}"
        led = f"{item['shards_led']} of {item['shards']}"
        run.printer.lines({**item, "answering": answering, "led": led}, HEALTH_COLUMNS)
        for place, finding in enumerate(found.findings):
            run.printer.heading(
                ("" if place else "\n") + plain_text(f"{finding.severity}: {finding.message} {finding.action}")
            )
    if not found.healthy:
        ctx.exit(Exit.FAILURE)


@cluster.command(
    "finish-upgrade", examples=("tallymq cluster finish-upgrade --dry-run", "tallymq cluster finish-upgrade --yes")
)
@click.option("--dry-run", is_flag=True, help="Only show what would be done.")
@yes_option
@pass_run
def finish_upgrade(run: Run, dry_run: bool, yes: bool) -> None:
    """Finish an upgrade that the setting `hold_upgrades` holds. This cannot be undone.

    All nodes must be up and run the new version. None restarts, and the setting stays for the next upgrade.
    """
    features = run.reader.finish_upgrade(dry_run=True)
    listed = plain_text("; ".join(features))
    if not features:
        outcome = "The cluster has the newest formats already."
    elif dry_run:
        outcome = f"These features would start: {listed}."
    else:
        confirm(
            "Finish the upgrade?", yes=yes, warning="Earlier versions will not open the data, nor any later backup."
        )
        run.writer.finish_upgrade()
        outcome = f"The upgrade is finished. These features start within seconds: {listed}."
    run.printer.entry({"features": features}, outcome)


ERASURE_POLL_S = 1.0


@cluster.command(examples=("tallymq cluster erase --yes", "tallymq cluster erase --resume 5f0c2a9e41d7b386"))
@click.option("--resume", metavar="ID", help="Follow an erasure that has already begun.")
@yes_option
@click.pass_context
@pass_run
def erase(run: Run, ctx: click.Context, resume: str | None, yes: bool) -> None:
    """Remove deleted, purged and expired messages from the files of every node, and wait until that is done.

    Exits with 1 if some remain, because they share a batch with stored messages, and names their topics.
    """
    if not resume:
        confirm("Erase all deleted messages?", yes=yes, warning="Every node will rewrite its log.")
    with after_change("An erasure that has begun is not undone." if resume else ""):
        erasure = run.writer.erase_deleted(resume)
    run.printer.say(f"If this command ends early, `tallymq cluster erase --resume {erasure.erasure_id}` continues.")
    said = ""
    while not erasure.done:
        if (progress := _erasure_progress(erasure)) != said:
            run.printer.say(progress)
            said = progress
        time.sleep(ERASURE_POLL_S)
        with after_change(f"The erasure has begun: `tallymq cluster erase --resume {erasure.erasure_id}` continues."):
            erasure = run.writer.erase_deleted(erasure.erasure_id)
    incomplete = [node for node in erasure.nodes if node.unerased_messages]
    run.printer.entry(item_of(erasure), _erasure_outcome(incomplete))
    if resume:
        run.printer.say("This covers only what was deleted before the erasure began. For the rest, omit --resume.")
    run.printer.say("Dead letters, delayed messages and transactions in doubt that a purge has left are still stored.")
    if incomplete:
        ctx.exit(Exit.FAILURE)


def _erasure_outcome(incomplete: list[NodeErasure]) -> str:
    if not incomplete:
        return "The deleted messages are erased from the files of every node."
    counts = ", ".join(f"{node.unerased_messages:,} on {node.node}" for node in incomplete)
    remainder = f"deleted or rolled-back messages remain ({counts}), because they share a batch with stored messages."
    if not all(node.unerased_topics for node in incomplete):
        return f"Some {remainder} They may belong to any topic."
    topics = ", ".join(sorted({topic for node in incomplete for topic in node.unerased_topics}))
    return f"The deleted messages are erased in every topic except {topics}. There, some {remainder}"


def _erasure_progress(erasure: Erasure) -> str:
    return "; ".join(
        f"{node.node}: "
        + (f"waits for {node.waits_for}" if node.waits_for else f"{size_text(node.remaining_bytes)} left")
        for node in erasure.nodes
        if not node.done
    )
