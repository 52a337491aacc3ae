"""`tallymq audit`."""

from __future__ import annotations

import click

from tallymq._base.formats import time_text
from tallymq.cli.command import PAGE, Group, Run, pass_run
from tallymq.cli.printer import Column, Item
from tallymq.cli.values import moment, place, valid_text
from tallymq.proto import admin_pb2 as admin

LISTED_MAX = 2_000_000
COLUMNS = (
    Column("TIME", "time"),
    Column("USER", "user"),
    Column("SOURCE", "source"),
    Column("ACTION", "action"),
    Column("KIND", "kind"),
    Column("RESOURCE", "resource"),
    Column("RESULT", "result"),
    Column("COUNT", "count", right=True),
    Column("DETAIL", "detail"),
)
TEXTS = ("user", "credential", "source", "node", "action", "kind", "resource", "detail", "result")


@click.group(cls=Group, examples=("tallymq audit list --since 1h",))
def audit() -> None:
    """Show who changed what, and who was denied."""


def _since(text: str) -> int:
    """Return the Unix milliseconds of a time, or of a duration before now."""
    try:
        return moment(f"{text} ago")
    except click.BadParameter:
        return moment(text)


@audit.command(
    "list",
    examples=(
        "tallymq audit list --since 2h --user alice",
        "tallymq audit list --action 'delete_*' --resource 'acme/*'",
        "tallymq audit list --denied -o json",
    ),
)
@click.option("--since", type=_since, metavar="TIME", help="From this time on, such as 2h or 2031-05-06T07:08.")
@click.option("--user", type=valid_text, default="", metavar="NAME", help="Only this user, or PREFIX*.")
@click.option("--action", type=valid_text, default="", metavar="NAME", help="Only this action, or PREFIX*.")
@click.option("--resource", type=valid_text, default="", metavar="NAME", help="Only this resource, or PREFIX*.")
@click.option("--tenant", type=valid_text, default="", metavar="NAME", help="Only what this tenant may see.")
@click.option("--denied/--changes", default=None, help="Only denials, or only changes.")
@click.option("--limit", type=click.IntRange(1, LISTED_MAX), default=100, show_default=True, help="How many at most.")
@click.option("--after", type=place, default="", metavar="PLACE", help="Continue an earlier list.")
@pass_run
def list_records(
    run: Run, since: int | None, user: str, action: str, resource: str, tenant: str, denied: bool | None, limit: int,
    after: bytes,
) -> None:  # fmt: skip
    """List administrative changes, forced decisions and denials, newest first."""
    request = admin.ListAuditRecordsRequest(user=user, action=action, resource=resource, tenant=tenant)
    request.since_time_ms = since or 0
    if denied is not None:
        request.denied = denied
    items: list[Item] = []
    while len(items) < limit:
        request.after, request.limit = after, min(limit - len(items), PAGE)
        reply = run.read(lambda stubs: stubs.admin.ListAuditRecords, request)
        items += map(_item, reply.records)
        if not (after := reply.next):
            break
    run.printer.list(items, COLUMNS, "No audit records.")
    if after:
        run.printer.say(f"There are more: continue with --after {after.hex()}")


def _item(record: admin.AuditRecord) -> Item:
    return {
        "time": time_text(record.time_ms),
        **{name: getattr(record, name) or None for name in TEXTS},
        "denied": record.denied,
        "count": record.count,
        "last_time": time_text(record.last_time_ms),
    }
