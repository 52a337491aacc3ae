"""`tallymq inbox prune`: deletes old rows of a consumer's inbox, and on request those of the other tables."""

from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from datetime import timedelta
from typing import TYPE_CHECKING

import click

from tallymq.admin.inboxes import PruningChoice
from tallymq.cli.command import Group, Run, dry_run_option, pass_run
from tallymq.cli.database_url import one_url, url_argument
from tallymq.cli.failure import Failure, usage_errors
from tallymq.cli.printer import Column, item_of
from tallymq.cli.progress import ProgressBar
from tallymq.cli.values import duration, valid_text
from tallymq.exceptions import TallyError

if TYPE_CHECKING:
    from tallymq._db.sources import Source

inbox = Group(name="inbox", help="Look after the inbox table in a consumer's database.")


@contextmanager
def database(url: str, *, may_be_new: bool = False) -> Iterator[Source]:
    """Check a database URL, and keep its password out of the block's failures."""
    from tallymq._relay.database import Database

    with usage_errors():
        given = Database(url, problem="That is not a database URL.", may_be_new=may_be_new)
    try:
        yield given.source
    except (Failure, TallyError) as failure:
        failure.message = given.redacted(failure.message)
        raise


@inbox.command(
    examples=(
        "tallymq inbox prune postgresql://bank@localhost/bank --keep 30d --dry-run",
        "tallymq inbox prune sqlite:///bank.db --keep 30d --group bank-b --topic transfers",
        "tallymq inbox prune postgresql://bank@localhost/bank --keep 30d --all-tables",
    )
)
@url_argument
@click.option("--keep", type=duration, required=True, metavar="DURATION", help="How long rows are kept, such as 30d.")
@click.option("--group", type=valid_text, help="Only this consumer group.  [default: all that have rows]")
@click.option("--topic", type=valid_text, help="Only this topic.  [default: all that each group reads]")
@click.option(
    "--all-tables", is_flag=True, help="Also delete old key locks, fence rows and markers, as a library does."
)
@dry_run_option
@pass_run
def prune(
    run: Run, urls: Sequence[str], keep: int, group: str | None, topic: str | None, all_tables: bool, dry_run: bool
) -> None:
    """Delete the old rows of finished messages, in small batches, while the consumers run.

    A message that is replayed from before the pruned point becomes a dead letter, and is not applied twice. The URL may
    be in TALLYMQ_DATABASE_URL instead, which keeps its password out of the process list.
    """
    bar = ProgressBar(run.printer, "Counting the rows" if dry_run else "Pruning the rows")
    with database(one_url(urls)) as source, closing(bar):
        choice = PruningChoice(timedelta(milliseconds=keep), group, topic, dry_run, bar.add)
        done = run.reader.prune(source, choice, all_tables=all_tables)
    columns = (
        *([Column("ROWS", "rows")] if all_tables else []),
        Column("GROUP", "group"),
        Column("TOPIC", "topic"),
        Column("WOULD DELETE" if dry_run else "DELETED", "deleted", right=True),
        Column("BEFORE", "before"),
        Column("SKIPPED", "skipped"),
    )
    run.printer.list([item_of(each, dry_run=dry_run) for each in done], columns, "The inbox has nothing to prune.")
