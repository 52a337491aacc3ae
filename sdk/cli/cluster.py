"""`tallymq cluster`: status, health."""

from __future__ import annotations

import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import click

from tallymq._base.formats import plain_text, time_text
from tallymq._cluster.health import CHECKS, PROBLEM, Finding, Health, examine
from tallymq._cluster.survey import Answer, Survey
from tallymq.cli.command import Group, Run, pass_run
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.cli.printer import Column, Item
from tallymq.cli.survey import ASK_MS_MAX, ASKED_AT_ONCE_MAX, survey
from tallymq.cli.values import show_duration
from tallymq.proto import admin_pb2 as admin


def status_item(reply: admin.GetClusterStatusReply) -> Item:
    """Return the state of a cluster as `-o json` prints it."""
    return {
        "cluster": reply.cluster,
        "node": reply.node,
        "version": reply.version,
        "nodes": [
            {
                "node": node.node,
                "client_address": node.client_address or None,
                "peer_address": node.peer_address or None,
                "connected": node.connected,
            }
            for node in reply.nodes
        ],
        "shards": [_shard_item(shard) for shard in sorted(reply.shards, key=lambda shard: shard.shard)],
    }


def _shard_item(shard: admin.ShardStatus) -> Item:
    """Return a shard's item. A node without a replica knows only the leader."""
    has_replica = shard.last_index > 0
    return {
        "shard": shard.shard,
        "leader": shard.leader or None,
        "term": shard.term,
        "majority_index": shard.majority_index if has_replica else None,
        "applied_index": shard.applied_index if has_replica else None,
        "last_index": shard.last_index if has_replica else None,
        "in_doubt": shard.in_doubt if has_replica else None,
        "health": shard.health if shard.leader or shard.health != "ok" else "no leader",
    }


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


@cluster.command(examples=("tallymq cluster status", "tallymq --server b:7070 cluster status -o json"))
@pass_run
def status(run: Run) -> None:
    """Show nodes and shards as the answering node sees them."""
    request = admin.GetClusterStatusRequest()
    reply = run.read(lambda stubs: stubs.admin.GetClusterStatus, request)
    item = status_item(reply)
    if run.printer.for_programs:
        run.printer.one(item, ())
        return
    run.printer.lines(item, STATUS_COLUMNS)
    for key, columns in (("nodes", NODE_COLUMNS), ("shards", SHARD_COLUMNS)):
        rows = item[key]
        run.printer.heading("")
        if isinstance(rows, list):
            run.printer.table(rows, columns)


def health_item(cluster_view: Survey, health: Health, now_ms: int) -> Item:
    """Return the health report as `-o json` prints it."""
    return {
        "healthy": health.is_healthy,
        "may_sleep": health.is_healthy,  # The released name of `healthy`.
        "cluster": cluster_view.cluster,
        "time": time_text(now_ms),
        "nodes": len(cluster_view.answers),
        "nodes_answering": len(cluster_view.responding),
        "shards": cluster_view.shard_count,
        "shards_led": cluster_view.shards_led,
        "spare_nodes": health.spare_nodes,
        "tightest_shards": health.tightest_shards,
        "zones": [
            {
                "zone": place.zone,
                "nodes": place.nodes,
                "whole_shards": place.whole_shards,
                "stopped_shards": place.stopped_shards,
            }
            for place in health.zones
        ],
        "in_doubt": health.in_doubt,
        "oldest_in_doubt_ms": health.oldest_in_doubt_ms,
        "checks": {check: _worst(check, health.findings) for check in CHECKS},
        "findings": [
            {
                "check": finding.check,
                "severity": finding.severity,
                "subject": finding.subject,
                "message": finding.message,
                "action": finding.action,
            }
            for finding in health.findings
        ],
    }


def _worst(check: str, findings: list[Finding]) -> str:
    found = {finding.severity for finding in findings if finding.check == check}
    return PROBLEM if PROBLEM in found else next(iter(found), "ok")


def count_dead_letters(run: Run, cluster_view: Survey) -> dict[str, int] | None:
    """Return each group's dead letter count from the shard leaders; None if one of them does not report it."""
    if cluster_view.shards_led < cluster_view.shard_count:
        # A leader that does not answer would be missing from the count.
        return None

    def ask(answer: Answer) -> admin.NodeReport:
        connection = run.connection_at(answer.address, min(run.timeout_ms, ASK_MS_MAX), answer.node)
        try:
            return connection.read(
                lambda stubs: stubs.admin.GetNode, admin.GetNodeRequest(counts_dead_letters=True)
            ).report
        finally:
            connection.close()

    with ThreadPoolExecutor(min(len(cluster_view.responding), ASKED_AT_ONCE_MAX)) as pool:
        try:
            reports = list(pool.map(ask, cluster_view.responding))
        except Failure:
            return None
    if not all(report.HasField("dead_letters") for report in reports):
        return None
    by_group = Counter[str]()
    for report in reports:
        by_group.update({each.group: each.messages for each in report.dead_letters.groups})
    return by_group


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
    cluster_view = survey(run)
    now_ms = time.time_ns() // 1_000_000
    found = examine(cluster_view, count_dead_letters(run, cluster_view), now_ms)
    item = health_item(cluster_view, found, now_ms)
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
    if not found.is_healthy:
        ctx.exit(Exit.FAILURE)
