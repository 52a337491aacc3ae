"""`tallymq group start`: start a group where another one stands."""

import click

from tallymq._base.formats import counted
from tallymq.admin import GroupStart
from tallymq.cli.command import Command, Run, pass_run
from tallymq.cli.failure import required
from tallymq.cli.printer import item_of
from tallymq.cli.slips import warn_of_slips
from tallymq.cli.values import valid_text


@click.command(
    cls=Command,
    examples=(
        "tallymq group start reports orders --like stock --dry-run",
        "tallymq group start reports orders --like stock",
        "tallymq group start reports orders --like stock --tags 'paid || refunded'",
    ),
)
@click.argument("name", type=valid_text)
@click.argument("topic", type=valid_text)
@click.option("--like", required=True, type=valid_text, metavar="GROUP", help="The group whose position is copied.")
@click.option("--tags", type=valid_text, metavar="TAGS", help="NAME gets only these tags: `a || b`, or `*` for any.")
@click.option("--where", type=valid_text, metavar="SQL", help="It gets only messages whose headers meet this.")
@click.option("--dry-run", is_flag=True, help="Count what the group would get, and change nothing.")
@pass_run
def start(run: Run, name: str, topic: str, like: str, tags: str | None, where: str | None, dry_run: bool) -> None:
    """Start the group NAME on TOPIC where another group stands, as when a handler moves to a new service.

    NAME is created if it is new. It gets exactly the messages that the other group has not finished, and copies of its
    dead letters. The other group is not changed, and its settings and filter are not copied. If only the other group
    has an operator's filter, state the filter of NAME, or pass --tags '*' for none.

    It is refused while either group reads TOPIC, and if NAME has a position there. The command can be repeated.
    """
    for each in (name, topic, like):
        required(each, writes=not dry_run)
    warn_of_slips(run.printer, f"Group {name} on {topic}", {"tags": tags or ""})
    admin = run.reader if dry_run else run.writer
    found = admin.start_group(name, topic, like=like, tags=tags, where=where, dry_run=dry_run)
    if run.printer.for_programs:
        run.printer.one({**item_of(found), "dry_run": dry_run}, ())
    elif found.is_repeat:
        run.printer.heading(f"{name} was started on {topic} like {like} before, and is not moved again.")
        if tags or where:
            run.printer.say(f"Its filter was not changed. To change it, run `tallymq group update {name}`.")
    else:
        verb = "would start" if dry_run else "starts"
        run.printer.heading(f"{name} {verb} on {topic} where {like} stands, with {gains(found)}.")
        run.printer.say(
            f"{like} keeps its position and its dead letters until `tallymq group leave {like} {topic}`. Redrive them "
            f"in {name} only. The settings and the filter of {like} are not copied."
        )


def gains(found: GroupStart) -> str:
    """Return what a group gets, in words."""
    return f"{counted(found.unread, 'unread message')} and copies of {counted(found.dead_letters, 'dead letter')}"
