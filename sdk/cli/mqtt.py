"""`tallymq mqtt`: sessions, delete-session, retained, delete-retained."""

from collections.abc import Callable, Sequence
from typing import Any

import click

from tallymq.admin import Page
from tallymq.cli.command import Group, Run, delete_each, names_to_delete, parameters, pass_run, yes_option
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.cli.printer import Column, item_of
from tallymq.cli.values import valid_text

_SIZE = Column("BYTES", "counted_bytes", right=True)
SESSION_COLUMNS = (
    Column("ID", "session_id"),
    Column("USER", "user"),
    Column("CLIENT ID", "client_id"),
    Column("CONNECTED", "connected"),
    Column("EXPIRES", "expiry_time"),
    _SIZE,
)
RETAINED_COLUMNS = (Column("NAME", "name"), Column("STORED", "time"), Column("EXPIRES", "expiry_time"), _SIZE)

_tenant = click.option("--tenant", type=valid_text, default="", metavar="NAME", help="Only sessions of this tenant.")
_paging = parameters(
    click.option("--limit", type=click.IntRange(1, 1_000), default=100, help="The most to list."),
    click.option("--after", type=valid_text, metavar="PLACE", help="Continue an earlier list."),
)

mqtt = Group("mqtt", help="What MQTT clients have stored: sessions and retained messages.")


def _print(run: Run, page: Page[Any], columns: Sequence[Column], empty: str) -> None:
    run.printer.list([*map(item_of, page)], columns, empty)
    if page.next:
        run.printer.say(f"There may be more: continue with --after {page.next}")


def _delete(run: Run, what: str, names: Sequence[str], remove: Callable[[str], bool], *, yes: bool) -> None:
    def require(name: str) -> None:
        if not remove(name):
            raise Failure(Exit.NOT_FOUND, f"There is no {what} {name}.")

    delete_each(run, names, require, "Delete {}?", yes=yes)


@mqtt.command(examples=("tallymq mqtt sessions --tenant acme",))
@_tenant
@_paging
@pass_run
def sessions(run: Run, tenant: str, limit: int, after: str | None) -> None:
    """List the sessions, connected or not."""
    page = run.reader.list_mqtt_sessions(tenant=tenant, limit=limit, after=after)
    _print(run, page, SESSION_COLUMNS, "No sessions.")


@mqtt.command(
    "delete-session",
    examples=("tallymq mqtt delete-session 9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08",),
)
@click.argument("ids", type=valid_text, nargs=-1, required=True, metavar="ID...")
@_tenant
@yes_option
@pass_run
def delete_session(run: Run, ids: tuple[str, ...], tenant: str, yes: bool) -> None:
    """Delete sessions with their subscriptions and wills, and close their connections."""
    _delete(run, "session", ids, lambda each: run.writer.delete_mqtt_session(each, tenant=tenant), yes=yes)


@mqtt.command(examples=("tallymq mqtt retained home --prefix home/kitchen/",))
@click.argument("topic", type=valid_text)
@click.option("--prefix", type=valid_text, default="", metavar="TEXT", help="Only MQTT topic names that begin so.")
@_paging
@pass_run
def retained(run: Run, topic: str, prefix: str, limit: int, after: str | None) -> None:
    """List the retained messages of TOPIC."""
    page = run.reader.list_retained_messages(topic, prefix=prefix, limit=limit, after=after)
    _print(run, page, RETAINED_COLUMNS, "No retained messages.")


@mqtt.command("delete-retained", examples=("tallymq mqtt delete-retained home home/kitchen/lamp --yes",))
@click.argument("topic", type=valid_text)
@names_to_delete
def delete_retained(run: Run, topic: str, names: tuple[str, ...], yes: bool) -> None:
    """Delete the retained messages of TOPIC that have these MQTT topic names. Subscribers are not told."""
    _delete(run, "retained message", names, lambda name: run.writer.delete_retained_message(topic, name), yes=yes)
