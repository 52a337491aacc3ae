"""`tallymq connection`."""

from collections.abc import Sequence
from typing import Any

import click

from tallymq.admin.connections import LISTED_MAX
from tallymq.cli.command import Group, Run, confirm, parameters, pass_run, yes_option
from tallymq.cli.printer import Column, item_of
from tallymq.cli.values import valid_text

COLUMNS = (
    Column("SERVER", "server"),
    Column("ADDRESS", "address"),
    Column("PROTOCOL", "protocol"),
    Column("USER", "user"),
    Column("CLIENT ID", "client_id"),
    Column("SINCE", "since_time"),
)
_FILTERS = (
    ("--node", "node", "NAME", "Only those to this node or gateway."),
    ("--address", "address", "HOST[:PORT]", "Only those from there."),
    ("--protocol", "protocol", "NAME", "Only those of this protocol, such as grpc, light, http, mqtt or rocketmq."),
    ("--user", "user", "NAME", "Only those of this user."),
    ("--tenant", "tenant", "NAME", "Only those of this tenant's users."),
    ("--client-id", "client_id", "ID", "Only those with this MQTT or RocketMQ client id."),
)
_filters = parameters(
    *(
        click.option(flag, name, type=valid_text, default="", metavar=metavar, help=text)
        for flag, name, metavar, text in _FILTERS
    )
)


@click.group(cls=Group, examples=("tallymq connection list",))
def connection() -> None:
    """List and close the connections of clients."""


@connection.command("list", examples=("tallymq connection list --tenant acme --protocol mqtt",))
@_filters
@click.option("--limit", type=click.IntRange(1, LISTED_MAX), default=1_000, show_default=True, help="How many at most.")
@pass_run
def list_connections(run: Run, /, node: str, **fields: Any) -> None:  # noqa: ANN401 - from click
    """List the connections to all nodes and gateways."""
    found = run.reader.list_connections(server=node, **fields)
    run.printer.list([*map(item_of, found.connections)], COLUMNS, "No connections.")
    if found.has_more:
        run.printer.say("There are more: add a filter, or raise --limit.")
    _name_missing(run, found.missing_servers)


@connection.command("close", examples=("tallymq connection close --user acme/billing",))
@_filters
@yes_option
@pass_run
def close_connections(run: Run, /, node: str, yes: bool, **fields: Any) -> None:  # noqa: ANN401 - from click
    """Close the connections that match all filters. Their clients may connect again."""
    if not node and not any(fields.values()):
        raise click.UsageError("Name the connections with at least one filter, such as --user or --address.")
    confirm("Close the connections that match?", yes=yes, warning="Their calls in progress will fail.")
    closed = run.writer.close_connections(server=node, **fields)
    run.printer.entry(item_of(closed), f"Connections closed: {closed.count:,}.")
    _name_missing(run, closed.missing_servers)


def _name_missing(run: Run, servers: Sequence[str]) -> None:
    if servers:
        run.printer.say(f"This is incomplete: no answer from {', '.join(servers)}.")
