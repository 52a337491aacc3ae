"""`tallymq migrate`: creates the client's tables in the user's database, or prints them as SQL or for Alembic."""

import asyncio
from typing import Any

import click

from tallymq._base.formats import plain_text
from tallymq._db.revision import REVISION, alembic_revision
from tallymq._db.urls import is_url
from tallymq.cli.command import Command, Run, pass_run
from tallymq.cli.database_url import URL_VARIABLE, given_url
from tallymq.cli.inbox import database
from tallymq.cli.printer import Column
from tallymq.databases.schema import DIALECTS, statements
from tallymq.exceptions import ConfigurationError


class _Dialect(click.Choice):  # type: ignore[type-arg]  # generic only since click 8.2
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:  # noqa: ANN401 - click's own
        if is_url(value):
            # click's own error would quote the password.
            raise click.UsageError("A database URL goes after --apply.")
        return super().convert(value, param, ctx)


@click.command(
    cls=Command,
    examples=(
        "tallymq migrate --apply postgresql://bank@localhost/bank",
        "tallymq migrate postgresql | psql bank",
        "tallymq migrate mariadb | mariadb bank",
        "tallymq migrate sqlite | sqlite3 bank.db",
        "tallymq migrate postgresql --alembic --after head > migrations/versions/tallymq_0001.py",
        "tallymq migrate postgresql --alembic --after head --rev-id tallymq_0002 > versions/tallymq_0002.py",
    ),
)
@click.argument("dialect", type=_Dialect([*DIALECTS, "mariadb"]), required=False)
@click.option(
    "--apply",
    "url",
    is_flag=False,
    flag_value="",
    metavar="[DATABASE_URL]",
    help=f"Create what is missing in this database, or in that of {URL_VARIABLE}.",
)
@click.option("--alembic", is_flag=True, help="Print a revision file of Alembic instead of SQL.")
@click.option(
    "--after", default="", metavar="REVISION", help="The revision it follows, or head (else: a branch of its own)."
)
@click.option(
    "--rev-id",
    default=REVISION,
    metavar="REVISION",
    help="Its own identifier; another one adds what came later (on MySQL: new tables, no indexes).",
)
@pass_run
def migrate(run: Run, dialect: str | None, url: str | None, alembic: bool, after: str, rev_id: str) -> None:
    """Create TallyMQ's tables in your database, or print their SQL.

    The tables hold transaction markers, the consumers' inbox, and messages that wait for a relay.
    Several processes may run --apply at once. With a dialect, the command connects to nothing: review the statements
    and run them with your own tools. They are idempotent.
    """
    if (after or rev_id != REVISION) and not alembic:
        raise click.UsageError("--after and --rev-id are for --alembic.")
    if url is not None:
        if dialect or alembic:
            raise click.UsageError("--apply takes neither a dialect nor --alembic.")
        _apply(run, url or given_url())
        return
    if dialect is None:
        raise click.UsageError("Give --apply DATABASE_URL, or a dialect: sqlite, postgresql, mysql or mariadb.")
    if alembic:
        _print_revision(run, dialect, after, rev_id)
        return
    if run.printer.for_programs:
        run.printer.list([{"dialect": dialect, "sql": sql} for sql in statements(dialect)], (), "")
        return
    for sql in statements(dialect):
        run.printer.text(f"{sql.strip().rstrip(';')};\n")


def _apply(run: Run, url: str) -> None:
    from tallymq._db import migration

    def warn(text: str) -> None:
        run.printer.say(f"Warning: {plain_text(text)}")

    if not url:
        raise click.UsageError(f"Give --apply a database URL, or set {URL_VARIABLE}.")
    with database(url, may_be_new=True) as source:
        created = asyncio.run(migration.migrate([source.unpooled], run.timeout_ms / 1000, warn))
    run.printer.list([{"name": name} for name in created], (Column("CREATED", "name"),), "The tables are up to date.")


def _print_revision(run: Run, dialect: str, after: str, revision: str) -> None:
    try:
        text = alembic_revision(dialect, after, revision)
    except ConfigurationError as error:
        raise click.UsageError(error.message) from error
    if run.printer.for_programs:
        run.printer.list([{"dialect": dialect, "alembic": text}], (), "")
    else:
        run.printer.text(text)
