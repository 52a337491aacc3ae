"""`tallymq migrate`: the tables that the client keeps in the user's database, as SQL or as a revision of Alembic."""

from __future__ import annotations

import click

from tallymq._db.revision import REVISION, alembic_revision
from tallymq.cli.command import Command, Run, pass_run
from tallymq.databases.schema import DIALECTS, statements
from tallymq.exceptions import ConfigurationError


@click.command(
    cls=Command,
    examples=(
        "tallymq migrate postgresql | psql bank",
        "tallymq migrate mariadb | mariadb bank",
        "tallymq migrate sqlite | sqlite3 bank.db",
        "tallymq migrate postgresql --alembic --after 8f3ac1 > migrations/versions/tallymq_0001.py",
        "tallymq migrate postgresql --alembic --after 5b20de --rev-id tallymq_0002 > versions/tallymq_0002.py",
    ),
)
@click.argument("dialect", type=click.Choice([*DIALECTS, "mariadb"]))
@click.option("--alembic", is_flag=True, help="Print a revision file of Alembic instead of SQL.")
@click.option("--after", default="", metavar="REVISION", help="The revision it follows (else: a branch of its own).")
@click.option(
    "--rev-id",
    default=REVISION,
    metavar="REVISION",
    help="Its own identifier; another one adds what came later (on MySQL: new tables, no indexes).",
)
@pass_run
def migrate(run: Run, dialect: str, alembic: bool, after: str, rev_id: str) -> None:
    """Print the SQL that creates TallyMQ's tables in your database.

    The tables hold transaction markers, the consumers' inbox, and messages that wait for a relay.
    The command connects to nothing: review the statements and run them with your own tools. They are idempotent.
    """
    if (after or rev_id != REVISION) and not alembic:
        raise click.UsageError("--after and --rev-id are for --alembic.")
    if alembic:
        _print_revision(run, dialect, after, rev_id)
        return
    if run.printer.for_programs:
        run.printer.list([{"dialect": dialect, "sql": sql} for sql in statements(dialect)], (), "")
        return
    for sql in statements(dialect):
        run.printer.text(f"{sql.strip().rstrip(';')};\n")


def _print_revision(run: Run, dialect: str, after: str, revision: str) -> None:
    try:
        text = alembic_revision(dialect, after, revision)
    except ConfigurationError as error:
        raise click.UsageError(error.message) from error
    if run.printer.for_programs:
        run.printer.list([{"dialect": dialect, "alembic": text}], (), "")
    else:
        run.printer.text(text)
