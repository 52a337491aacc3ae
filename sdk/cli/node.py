"""`tallymq node`: list, show, ok-to-stop. The commands that change nodes are in `node_changes.py`."""

import click

from tallymq._base.formats import plain_text, time_text
from tallymq._shared.cluster.survey import Answer, Survey
from tallymq.admin import Gateway, NodeStatus
from tallymq.admin._reading import read, read_all
from tallymq.cli.command import Group, Run, pass_run
from tallymq.cli.exits import Exit
from tallymq.cli.printer import Column, Item, item_of
from tallymq.cli.values import show_duration, show_size, valid_text


def node_item(answer: Answer, cluster_view: Survey) -> Item:
    """Return a node as `-o json` prints it. Fields that only the node itself knows are null if it does not answer."""
    status, report, responds = cluster_view.addresses.get(answer.node), answer.report, not answer.silent
    others = [other for other in cluster_view.responding if other.node != answer.node]
    own = {
        "version": report.version,
        "uptime_ms": report.uptime_ms,
        "clock_ahead_ms": round(answer.clock_ahead_ms),
        "clock_error_ms": round(answer.clock_error_ms),
        "shards_led": report.shards_led,
        "free_bytes": report.free_bytes,
        "free_bytes_min": report.free_bytes_min,
        "log_bytes": report.log_bytes,
        "refusal": report.refusal or None,
        "connected_nodes": list(report.connected_nodes),
        "admits": report.admits,
        "certificates": [
            {"shown_to": each.shown_to, "ends": time_text(each.end_time_ms)} for each in report.certificates
        ],
        "gateways": [each.gateway for each in report.gateways],
    }
    return {
        "node": answer.node,
        "client_address": (status.client_address if status else answer.address) or None,
        "peer_address": (status.peer_address if status else "") or None,
        "zone": (status.zone if status else "") or None,
        "stage": read(NodeStatus, status).stage if status else None,
        "drained": status.drained if status else None,
        "answers": responds,
        "silent_because": answer.silent or None,
        "seen_by": sorted(other.node for other in others if answer.node in other.report.connected_nodes),
        **(own if responds else dict.fromkeys(own)),
    }


def gateway_items(cluster_view: Survey) -> list[Item]:
    """Return the gateways that are linked to any node, as `-o json` prints them."""
    reports: dict[tuple[str, str], dict[str, Gateway]] = {}
    for answer in cluster_view.responding:
        for status in read_all(Gateway, answer.report.gateways):
            reports.setdefault((status.gateway, status.client_address), {})[answer.node] = status
    return [item_of(next(iter(reports[key].values())), seen_by=sorted(reports[key])) for key in sorted(reports)]


def _show_certificates(value: object) -> str:
    if not isinstance(value, list) or not value:
        return "-"
    return ", ".join(f"to {each['shown_to']} until {each['ends']}" for each in value)


def _show_writes(value: object) -> str:
    return f"refused: {value}" if value else "taken"


LIST_COLUMNS = (
    Column("NODE", "node"),
    Column("CLIENTS", "client_address"),
    Column("ANSWERS", "answers"),
    Column("SEEN BY", "seen_by"),
    Column("LEADS", "shards_led", right=True),
    Column("DRAINED", "drained"),
    Column("UP", "uptime_ms", show_duration, right=True),
    Column("FREE", "free_bytes", show_size, right=True),
    Column("VERSION", "version"),
)
GATEWAY_COLUMNS = (
    Column("GATEWAY", "gateway"),
    Column("CLIENTS", "client_address"),
    Column("HTTP", "http_address"),
    Column("SEEN BY", "seen_by"),
    Column("UP", "uptime_ms", show_duration, right=True),
    Column("VERSION", "version"),
)
SHOW_COLUMNS = (
    Column("NODE", "node"),
    Column("CLIENTS", "client_address"),
    Column("PEERS", "peer_address"),
    Column("ZONE", "zone"),
    Column("STAGE", "stage"),
    Column("ANSWERS", "answers"),
    Column("WHY NOT", "silent_because"),
    Column("SEEN BY", "seen_by"),
    Column("CONNECTED TO", "connected_nodes"),
    *LIST_COLUMNS[4:],
    Column("LEAST FREE", "free_bytes_min", show_size),
    Column("LOG", "log_bytes", show_size),
    Column("WRITES", "refusal", _show_writes),
    Column("CLOCK AHEAD MS", "clock_ahead_ms"),
    Column("GIVE OR TAKE MS", "clock_error_ms"),
    Column("LETS JOIN", "admits"),
    Column("CERTIFICATES", "certificates", _show_certificates),
    Column("GATEWAYS", "gateways"),
)

node = Group("node", help="Nodes: list, inspect, add, remove, replace and drain them.")


@node.command("list", examples=("tallymq node list", "tallymq --server a:7070,b:7070 node list -o json"))
@click.option("--gateways", "only_gateways", is_flag=True, help="List only the gateways.")
@pass_run
def list_(run: Run, only_gateways: bool) -> None:
    """List all nodes, including those that do not answer, and the gateways."""
    cluster_view = run.reader.survey()
    gateways = gateway_items(cluster_view)
    if only_gateways:
        run.printer.list(gateways, GATEWAY_COLUMNS, "No gateways.")
    else:
        run.printer.list([node_item(answer, cluster_view) for answer in cluster_view.answers], LIST_COLUMNS, "")
        run.printer.section(gateways, GATEWAY_COLUMNS)
    for answer in cluster_view.answers:
        if answer.silent:
            run.printer.say(f"{answer.node} does not answer: {answer.silent}.")


@node.command(examples=("tallymq node show node-2",))
@click.argument("name", type=valid_text)
@pass_run
def show(run: Run, name: str) -> None:
    """Show the node NAME: its disk space, clock, certificates and connections."""
    cluster_view = run.reader.survey()
    answer = cluster_view.node(name)
    run.printer.one(node_item(answer, cluster_view), SHOW_COLUMNS if not answer.silent else SHOW_COLUMNS[:8])


@node.command(
    "ok-to-stop", examples=("tallymq node ok-to-stop node-2", "tallymq node ok-to-stop node-4 node-5 -o json")
)
@click.argument("names", metavar="NAME...", nargs=-1, required=True, type=valid_text)
@click.pass_context
@pass_run
def ok_to_stop(run: Run, ctx: click.Context, names: tuple[str, ...]) -> None:
    """Say whether the nodes may be stopped together now, without stopping any shard.

    Exits with 0 if they may, and with 1 if they may not or if that cannot be found out.
    """
    found = run.reader.ok_to_stop(names)
    if run.printer.for_programs:
        run.printer.one(item_of(found), ())
    else:
        listed = ", ".join(found.nodes)
        run.printer.heading(f"Yes: {listed} may be stopped now." if found.ok else f"No: do not stop {listed} now.")
        for reason in found.reasons:
            run.printer.heading(plain_text(f"{reason.message} {reason.action}"))
        for warning in found.warnings:
            run.printer.heading(plain_text(f"Warning: {warning.message} {warning.action}"))
    if not found.ok:
        ctx.exit(Exit.FAILURE)
