"""`tallymq sink`: applies the messages of a topic to a database."""

import logging
from collections.abc import Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Any

import click

from tallymq._base.process_one import exit_on_sigterm
from tallymq.cli.command import Command, Run, pass_run
from tallymq.cli.database_url import URL_VARIABLE, given_url, url_argument, url_reader
from tallymq.cli.failure import usage_errors
from tallymq.cli.listening import listening
from tallymq.cli.relay import listen_option, logging_to_stderr
from tallymq.cli.slips import warn_of_slips
from tallymq.cli.values import duration, valid_text

if TYPE_CHECKING:
    from tallymq._sink.readings import ValueOptions


class _FieldUnit(click.Choice):  # type: ignore[type-arg]  # older versions of click have no type parameter
    """UNIT or FIELD=UNIT, as a pair of a field and a unit."""

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> tuple[str, str]:
        field, _, unit = value.rpartition("=")
        return field, super().convert(unit if field else value, param, ctx)


def _row_count(text: str) -> int | str:
    """Parse N or `any`."""
    if text != "any" and not text.isdecimal():
        raise click.BadParameter("Give a number of rows, or any.")
    return text if text == "any" else int(text)


@click.command(
    cls=Command,
    examples=(
        "tallymq sink orders sqlite:///shop.db --group archive --into orders",
        "tallymq sink orders --group audit --into event --columns id=@id,data=@body",
        "tallymq sink paid --group shop --expect-rows 1 --sql 'UPDATE orders SET paid = :amount WHERE id = :@key'",
    ),
)
@click.argument("topic")
@url_argument
@click.option("--group", required=True, help="The consumer group. Its sinks share the messages.")
@click.option(
    "--sql", multiple=True, type=valid_text, metavar="SQL", help="Run this for each message; may be repeated."
)
@click.option("--into", default="", metavar="TABLE", help="Insert a row for each message instead.")
@click.option(
    "--columns", default="", metavar="COLUMN=FIELD,...", help="With --into.  [default: each field of the body]"
)
@click.option(
    "--expect-rows",
    type=_row_count,
    metavar="N|any",
    help="Each statement must match so many rows. Required if one may match none, such as an UPDATE.",
)
@click.option("--retry", is_flag=True, help="Retry what the database refuses, before it becomes a dead letter.")
@click.option("--time-zone", metavar="NAME", help="The zone of columns and times that have none.  [default: UTC]")
@click.option(
    "--time-unit",
    type=_FieldUnit(["s", "ms", "us", "ns"]),
    multiple=True,
    metavar="[FIELD=]UNIT",
    help="What a number for a time counts: s, ms, us or ns. One for a date then counts days. May be repeated.  "
    "[default: refuse it]",
)
@click.option("--base64", multiple=True, metavar="FIELD", help="Decode this field from base64; may be repeated.")
@click.option(
    "--reading",
    type=click.Choice(["portable", "database"]),
    help="Read local times, JSON in strings, and flags for text alike on every server (portable), or by the server's "
    "own rules (database).  [default: portable, but a server outside UTC needs --time-zone for local times]",
)
@click.option("--start-at", default="earliest", show_default=True, help="For a new group: also latest, or a time.")
@click.option("--tags", metavar="TAGS", help="Only messages with these tags, `a || b`.")
@click.option("--where", metavar="SQL", help="Only messages whose headers meet this condition.")
@click.option("--batch", type=click.IntRange(1, 1_000), default=500, show_default=True, help="Messages per commit.")
@click.option("--concurrency", type=click.IntRange(1, 64), default=1, show_default=True, help="Open transactions.")
@click.option("--lease", type=duration, default="30s", show_default=True, help="How long a dead sink's messages wait.")
@click.option("--inbox-keep", type=duration, help="Prune the group's inbox rows after so long.  [default: never]")
@listen_option
@pass_run
def sink(
    run: Run,
    /,
    topic: str,
    urls: Sequence[str],
    group: str,
    sql: Sequence[str],
    into: str,
    columns: str,
    expect_rows: int | str | None,
    retry: bool,
    time_zone: str | None,
    time_unit: Sequence[tuple[str, str]],
    base64: Sequence[str],
    reading: str | None,
    lease: int,
    inbox_keep: int | None,
    listen_http: str,
    **options: Any,  # noqa: ANN401 - further arguments of consumer()
) -> None:
    """Apply a topic's messages to a database until SIGTERM or Ctrl-C.

    Each takes effect exactly once, or becomes a dead letter. Several sinks may run, and any may be killed. The URL may
    be in TALLYMQ_DATABASE_URL instead, which keeps its password out of the process list. Or name its file in
    TALLYMQ_DATABASE_URL_FILE, which is read again for each new connection.

    In --sql, :amount and :customer.id are fields of the JSON body, and :note? is NULL if it is missing. There are also
    :@id, :@key, :@tag, :@topic, :@time, :@headers.NAME, :@body and :@bytes.
    """
    exit_on_sigterm()
    from tallymq._db.urls import is_url
    from tallymq._relay.database import Database
    from tallymq._sink.drivers import driver_of, without_driver
    from tallymq._sink.handler import Sink, logged_cause
    from tallymq._sink.running import check, run_sink
    from tallymq._sink.targets import Statements, Table

    if len(urls) > 1 or not is_url(given_url(urls)) or is_url(topic):
        raise click.UsageError(f"Give the topic and then one database URL, or set {URL_VARIABLE}.")
    if bool(sql) == bool(into):
        raise click.UsageError("Give either --sql or --into.")
    if columns and not into:
        raise click.UsageError("--columns goes with --into.")
    values = _value_options(time_zone, time_unit, base64, reading)
    warn_of_slips(run.printer, f"Group {group} on {topic}", options)
    with usage_errors(), listening(listen_http) as listener:
        read_url = url_reader(urls)
        database = Database(lambda: without_driver(read_url()))
        driver = driver_of(database.url, reading)
        driver.source = database.source_by(lambda url: driver_of(url, reading).source)
        target = Statements(driver, sql) if sql else Table(driver, into, columns)
        rows = expect_rows if isinstance(expect_rows, int) else None
        handler = Sink(driver, target, group, rows, retries=retry, options=values)
        check(database, handler)
        handler.check_options()
        if expect_rows is None and isinstance(target, Statements):
            target.require_no_search()
        keep = None if inbox_keep is None else timedelta(milliseconds=inbox_keep)
        with (
            run.client(inbox=driver.source, inbox_keep=keep) as client,
            logging_to_stderr(database, "tallymq.sink", logged_cause),
        ):
            logging.getLogger("psycopg").addFilter(_is_informative)
            client.consumer(topic, group=group, ordered="key", lease_s=lease / 1000, **options)(handler.apply)
            run_sink(client, database, handler, listener)


def _value_options(
    time_zone: str | None, time_unit: Sequence[tuple[str, str]], base64: Sequence[str], reading: str | None
) -> ValueOptions:
    """Return what the options say about the meaning of values. Raises UsageError."""
    from tallymq._sink.fields import key_of
    from tallymq._sink.readings import ValueOptions
    from tallymq.proto.timestamps import zone_named

    zone = None if time_zone is None else zone_named(time_zone)
    if time_zone is not None and zone is None:
        raise click.UsageError(f"--time-zone: {time_zone!r} is not the name of a zone, such as Europe/Berlin or UTC.")
    units = {key_of(field): unit for field, unit in time_unit}
    encoded = frozenset(map(key_of, base64))
    return ValueOptions(zone, units, encoded, reading or "portable", assumes_utc=reading == "portable")


def _is_informative(record: logging.LogRecord) -> bool:
    """Drop psycopg's warning that it skipped the rest of a failed batch. The sink reports the failure itself."""
    return not record.getMessage().endswith(": pipeline aborted")
