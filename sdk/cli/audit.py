"""`tallymq audit`."""

from typing import Any

import click

from tallymq.admin.audit import LISTED_MAX
from tallymq.cli.command import Group, Run, pass_run
from tallymq.cli.printer import Column, item_of
from tallymq.cli.values import moment, place, valid_text
from tallymq.types import utc_time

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
def list_records(run: Run, /, since: int | None, after: bytes, **fields: Any) -> None:  # noqa: ANN401 - from click
    """List administrative changes, forced decisions and denials, newest first."""
    page = run.reader.list_audit_records(since=utc_time(since) if since else None, after=after.hex(), **fields)
    run.printer.list([*map(item_of, page)], COLUMNS, "No audit records.")
    if page.next:
        run.printer.say(f"There are more: continue with --after {page.next}")
