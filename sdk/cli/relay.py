"""`tallymq relay`: publishes the rows of a database table, and shows and retries those that wait or were set aside."""

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict
from datetime import timedelta
from typing import TYPE_CHECKING, Any

import click

from tallymq._base.formats import duration_text, plain_text
from tallymq._base.process_one import exit_on_sigterm
from tallymq._base.records import check_name
from tallymq._consume import dead_letter_log
from tallymq.cli.command import Group, Run, parameters, pass_run
from tallymq.cli.database_url import URL_VARIABLE, one_url, url_argument, url_reader
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure, usage_errors
from tallymq.cli.listening import listening
from tallymq.cli.printer import Column
from tallymq.cli.relay_resend import resend
from tallymq.cli.values import duration
from tallymq.cli.worker import LOG_FORMAT
from tallymq.databases.schema import IDS_MAX

if TYPE_CHECKING:
    from tallymq._relay.database import Database
    from tallymq._relay.table import Table

_BACKLOG = (
    Column("TABLE", "table"),
    Column("GROUP", "group"),
    Column("WAITING", "waiting", right=True),
    Column("OLDEST", "oldest_age_ms", lambda age: duration_text(age) if isinstance(age, int) else "-", right=True),
    Column("REJECTED", "rejected", right=True),
)
_REJECTED = (
    Column("REJECTED IN", "table"),
    Column("ID", "id", right=True),
    Column("GROUP", "group"),
    Column("SOURCE ID", "source_id"),
    Column("TOPIC", "topic"),
    Column("ERROR", "refusal"),
    Column("REASON", "reason"),
)
_KEPT = (
    Column("KEEPING GROUP", "group"),
    Column("FOR", "keep_ms", lambda keep_ms: duration_text(int(str(keep_ms))), right=True),
    Column("COMPLETE SINCE", "complete_since"),
    Column("CLUSTER", "cluster"),
    Column("LAST RESEND", "resend_time"),
    Column("ROWS", "resend_rows", right=True),
    Column("WAITING", "resend_waiting", right=True),
)

listen_option = click.option("--listen-http", default="", metavar="HOST:PORT", help="Serve /metrics and /health there.")
_table_option = click.option("--table", "name", default="tallymq_messages", show_default=True, help="The source table.")
_source_options = parameters(
    _table_option,
    click.option(
        "--columns",
        default="",
        metavar="FIELD=COLUMN,...",
        help="Its columns for id, topic, key, body, body_bytes, headers, tag, deliver_at, created_at and order; "
        "or the preset debezium; or both.",
    ),
    click.option("--topic", default="{}", help="The topic of all rows, or a pattern with {} for the topic column."),
    click.option("--where", default="", metavar="SQL", help="Send and delete only the rows that meet this condition."),
    click.option(
        "--allow-row-security",
        "allows_row_security",
        is_flag=True,
        help="A policy is meant to show this role only some of the rows.",
    ),
)
"""The arguments of `table_of`."""


def _keep_sent(text: str) -> timedelta | str:
    return text if text == "off" else timedelta(milliseconds=duration(text))


class _RunByDefault(Group):
    """Takes `relay ARGUMENTS` for `relay run ARGUMENTS`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        is_named = ctx.resilient_parsing or (args and args[0] in {*self.commands, *ctx.help_option_names})
        return super().parse_args(ctx, args if is_named else ["run", *args])


relay = _RunByDefault(
    name="relay",
    help="Publish the rows of a database table, so that any program sends messages with an INSERT.\n\n"
    f"`tallymq relay DATABASE_URL` is short for `tallymq relay run DATABASE_URL`. The URL may be in {URL_VARIABLE}.",
)
relay.add_command(resend)


@relay.command(
    name="run",
    examples=(
        "tallymq relay run postgresql://bank@localhost/bank",
        "tallymq relay postgresql://bank@localhost/bank --group bank-a --keep-sent 2d",
        "tallymq relay sqlite:///bank.db --listen-http 127.0.0.1:7074",
        "tallymq relay mysql://bank@localhost/bank --table outbox --columns debezium --topic 'outbox.event.{}'",
        "tallymq relay --table events --columns key=order_id,body=data --topic orders",
    ),
)
@url_argument
@_source_options
@click.option(
    "--group",
    default="",
    help="The producer group. Its checks are answered from the markers in tallymq_txn, and its rows in tallymq_outbox "
    "are sent too.  [default: one made for this table]",
)
@click.option(
    "--on-rejected",
    type=click.Choice(["wait", "skip"]),
    default="wait",
    show_default=True,
    help="Whether later rows of a rejected row's key wait for it, on a key-ordered topic.",
)
@click.option(
    "--keep-sent",
    type=_keep_sent,
    metavar="DURATION|off",
    help="Keep sent rows for so long, and send them again if the cluster is restored or replaced by a second site.  "
    "[default: as the group does]",
)
@listen_option
@pass_run
def run_(
    run: Run,
    /,
    urls: Sequence[str],
    group: str,
    on_rejected: str,
    keep_sent: timedelta | str | None,
    listen_http: str,
    **table: Any,  # noqa: ANN401 - from click
) -> None:
    """Publish and delete the table's rows until SIGTERM or Ctrl-C.

    Each row enters its topic exactly once, and in order per key. Several relays may run, and any may be killed. The URL
    may be in TALLYMQ_DATABASE_URL instead, which keeps its password out of the process list. Or name its file in
    TALLYMQ_DATABASE_URL_FILE, which is read again for each new connection.
    """
    exit_on_sigterm()
    from tallymq._relay.running import prepare, run_relay

    with _opened(urls, group, **table) as (database, source), listening(listen_http) as listener:
        default_group = database.ask(lambda dialect: prepare(dialect, source))
        client = run.client(
            group=group or default_group,
            checker=database.source,
            mode="outbox",
            on_rejected=on_rejected,
            keep_sent=keep_sent,
        )
        with logging_to_stderr(database, "tallymq.relay"):
            run_relay(client, database, source, listener)


@relay.command(examples=("tallymq relay status postgresql://bank@localhost/bank", "tallymq relay status -o json"))
@url_argument
@_source_options
@click.option(
    "--limit", type=click.IntRange(0, 10_000), default=20, show_default=True, help="Rejected rows to list of each line."
)
@pass_run
def status(run: Run, /, urls: Sequence[str], limit: int, **table: Any) -> None:  # noqa: ANN401 - from click
    """Show the backlog, its age, the rows that were set aside, and how far kept rows have been sent again.

    It covers the source table, and each producer group in tallymq_outbox. It only reads the database.
    """
    from tallymq._relay.status import backlogs, kept_groups, rejected_rows

    with _opened(urls, **table) as (database, source):
        counted = database.ask(lambda dialect: backlogs(dialect, source))
        rejected = [asdict(each) for each in database.ask(lambda dialect: rejected_rows(dialect, counted, limit))]
        kept = database.ask(kept_groups)
    items = [asdict(each) for each in counted]
    kept_items = [asdict(each) for each in kept]
    if run.printer.for_programs:
        run.printer.one({"backlogs": items, "rejected_rows": rejected, "kept": kept_items}, ())
        return
    run.printer.list(items, _BACKLOG, "No rows wait.")
    run.printer.section(rejected, _REJECTED)
    run.printer.section(kept_items, _KEPT)
    for problem in (problem for each in kept for problem in each.problems):
        run.printer.heading(problem)


@relay.command(examples=("tallymq relay retry sqlite:///bank.db", "tallymq relay retry --group bank-a --id 17"))
@url_argument
@_table_option
@click.option("--group", default="", help="Retry this producer group's rows in tallymq_outbox instead.")
@click.option(
    "--id", "ids", type=click.IntRange(0, 2**63 - 1), multiple=True, help="Only this row of `status`; may be repeated."
)
@pass_run
def retry(run: Run, urls: Sequence[str], name: str, group: str, ids: Sequence[int]) -> None:
    """Let the relay try rejected rows again, after you have corrected them or the cause.

    A message that was rolled back is sent only if --id names it.
    """
    from tallymq._relay import status as rows

    if len(ids) > IDS_MAX:
        raise click.UsageError(f"--id may be given at most {IDS_MAX} times.")
    with _opened(urls, group, name=name) as (database, source):
        count = database.ask(lambda dialect: rows.retry(dialect, source, group, ids))
    if ids and not count:
        raise Failure(Exit.NOT_FOUND, "No rejected row has such an id.", hint="A row of tallymq_outbox needs --group.")
    run.printer.one({"retried": count}, (Column("Retried", "retried"),))


@contextmanager
def _opened(urls: Sequence[str], group: str = "", **table: Any) -> Iterator[tuple[Database, Table]]:  # noqa: ANN401 - from click
    """Validate the arguments, and report the block's configuration errors as wrong usage."""
    from tallymq._relay.database import Database
    from tallymq._relay.table import table_of

    one_url(urls, " The commands are run, status, retry and resend.")
    with usage_errors():
        if group:
            check_name(group, "Producer group")
        yield Database(url_reader(urls)), table_of(**table)


class _Formatter(logging.Formatter):
    """Keeps the database's password, and the details of its errors, which may quote a row, out of the log."""

    def __init__(self, database: Database, describe: Callable[[BaseException], str]) -> None:
        super().__init__(LOG_FORMAT)
        self._describe = describe
        self._database = database

    def format(self, record: logging.LogRecord) -> str:
        is_of_attempt = record.levelno < logging.ERROR or record.name == dead_letter_log.log.name
        if record.exc_info and record.exc_info[1] and is_of_attempt:
            # A failed attempt, not a bug. Its text may quote the message.
            record.msg = f"{record.getMessage()}: {self._describe(record.exc_info[1])}"
            record.args = None
            record.exc_info = None
        lines = self._database.redacted(super().format(record)).splitlines()
        return "\n".join(map(plain_text, lines if record.exc_info else lines[:1]))


@contextmanager
def logging_to_stderr(
    database: Database, name: str, describe: Callable[[BaseException], str] = lambda error: type(error).__name__
) -> Iterator[None]:
    """Write a log with times to stderr, in place of a command's remarks. The named logger also writes INFO.

    `describe` returns what the log says about the error of a failed attempt.
    """
    handler = logging.StreamHandler()
    handler.setFormatter(_Formatter(database, describe))
    logger = logging.getLogger("tallymq")
    before, logger.handlers = logger.handlers, [handler]
    logging.getLogger(name).setLevel(logging.INFO)
    try:
        yield
    finally:
        logger.handlers = before
