"""`tallymq group move`: give a group to the database on which its consumers wait."""

import re

import click

from tallymq.cli.command import Command, Run, confirm, pass_run, yes_option
from tallymq.cli.failure import required
from tallymq.cli.values import valid_text


@click.command(cls=Command, examples=("tallymq group move stock 9c1f04be7a52d3e86b0d47f1c2a9e355",))
@click.argument("name", type=valid_text)
@click.argument("database", metavar="DATABASE_ID")
@yes_option
@pass_run
def move(run: Run, name: str, database: str, yes: bool) -> None:
    """Give the group NAME to a database whose consumers wait because the group runs on another database.

    Their log and `tallymq cluster health` name the DATABASE_ID. They begin at once, on each topic where they wait, and
    the consumers on the former database wait from then on. The command copies no rows.
    """
    required(name, writes=yes)
    # The error must not quote it: it may be a misplaced URL with its password.
    if not re.fullmatch("[0-9a-f]{32}([0-9a-f]{16})?", database):
        raise click.UsageError("The second argument is the 32 or 48 digits that `tallymq cluster health` prints.")
    confirm(f"Let database {database} take the messages of {name}, and make its present database wait?", yes=yes)
    topics = run.writer.move_group(name, database)
    if run.printer.for_programs:
        run.printer.one({"group": name, "database": database, "topics": topics}, ())
    elif topics:
        run.printer.heading(f"{name} now runs on database {database}, for {', '.join(topics)}.")
    else:
        run.printer.heading(f"{name} already runs on database {database}.")
    if topics:
        run.printer.say(
            "If the former database has handled messages since it was copied, the new one lacks them. To find them, "
            f"run `tallymq reconcile {name} {topics[0]} --inbox DATABASE_URL`."
        )
