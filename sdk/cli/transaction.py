"""`tallymq transaction`: list, show, check, commit, rollback, adopt."""

import getpass
import re
from collections.abc import Sequence
from typing import Any

import click

from tallymq._base.formats import counted
from tallymq.admin import Transaction, TransactionEvent
from tallymq.cli.command import Group, Run, confirm, for_each, parameters, pass_run, yes_option
from tallymq.cli.database_url import url_argument
from tallymq.cli.printer import Column, Item, item_of
from tallymq.cli.saga import opened
from tallymq.cli.transaction_batches import BatchDecision, select
from tallymq.cli.values import duration, identity, length, valid_text

OPERATOR_BYTES_MAX = 64


def transaction_item(found: Transaction) -> Item:
    """Return a transaction as `-o json` prints it."""
    return item_of(found, handle=item_of(found.handle, instance=f"{found.handle.instance:016x}"))


def _show_handle(value: object) -> str:
    if not isinstance(value, dict):
        return "-"
    return f"shard {value['shard']}, index {value['index']}, batch {value['batch']}, record {value['record']}"


LIST_COLUMNS = (
    Column("TRANSACTION", "transaction_id"),
    Column("STATE", "state"),
    Column("TOPIC", "topic"),
    Column("QUEUE", "queue", right=True),
    Column("GROUP", "producer_group"),
    Column("PREPARED", "prepared_time"),
    Column("CHECKS", "checks", right=True),
    Column("DECIDED BY", "decided_by"),
)
SHOW_COLUMNS = (
    *LIST_COLUMNS[:7],
    Column("NEXT CHECK", "next_check_time"),
    LIST_COLUMNS[7],
    Column("DECIDED", "decided_time"),
    Column("HANDLE", "handle", _show_handle),
)


def event_item(event: TransactionEvent) -> Item:
    """Return a timeline event as `-o json` prints it."""
    item = item_of(event, offset=event.offset if event.kind == "visible" else None)
    return {"event": item.pop("kind").replace("waiting", "not_delivered"), **item}


def _show_event(item: Item) -> Item:
    """Return a line of the time-line for people: its numbers, and the last of several times."""
    event, parts = str(item["event"]), []
    parts += [f"{item['checks']} times"] if item["checks"] else []
    parts += [f"offset {item['offset']}"] if item["offset"] is not None else []
    parts += [f"attempt {item['attempts']}"] if item["attempts"] else []
    if item["last_time"]:
        parts.append(f"last {item['last_time']}")
    if event == "checked" and not item["by"]:
        parts.append("no producer at the last check")
    if item["text"]:
        parts.append(str(item["text"]))
    return {**item, "event": event.replace("_", " "), "more": ", ".join(parts)}


EVENT_COLUMNS = (
    Column("TIME", "time"),
    Column("WHAT", "event"),
    Column("BY", "by"),
    Column("MORE", "more"),
)

transaction = Group("transaction", help="Transactions: what is in doubt, who decided what, and deciding by hand.")


@transaction.command(
    "list",
    examples=(
        "tallymq transaction list",
        "tallymq transaction list --in-doubt --older 10m",
        "tallymq transaction list --in-doubt --group bank -o json",
        "tallymq transaction list --unanswered",
    ),
)
@click.option("--in-doubt", is_flag=True, help="Only undecided ones.")
@click.option("--unanswered", is_flag=True, help="Only those with 15 unanswered checks in a row.")
@click.option("--earlier-epoch", is_flag=True, help="Only those in doubt since before a restore or recovery.")
@click.option("--older", type=duration, default="0", metavar="DURATION", help="Only those prepared this long ago.")
@click.option(
    "--group", "producer_group", type=valid_text, default="", metavar="NAME", help="Only those of this producer group."
)
@click.option("--limit", type=click.IntRange(1), default=100, show_default=True, help="How many at most.")
@pass_run
def list_(run: Run, /, older: int, limit: int, **fields: Any) -> None:  # noqa: ANN401 - from click
    """List transactions, oldest first within a shard."""
    found = run.reader.list_transactions(older=length(older), limit=limit, **fields)
    run.printer.list([*map(transaction_item, found.transactions)], LIST_COLUMNS, "No such transactions.")
    if found.next:
        run.printer.say(f"There are more than {limit}; see --limit.")
    run.say_missing(found.missing_shards)
    run.printer.say(f"{counted(found.in_doubt_total, 'message')} in doubt in total.")
    if found.unanswered_total:
        run.printer.say(f"About {found.unanswered_total} of these had 15 unanswered checks in a row; see --unanswered.")


@transaction.command(examples=("tallymq transaction show 5fca32b1908d4a7e0000000700000000",))
@click.argument("transaction_id", type=identity, metavar="ID")
@pass_run
def show(run: Run, transaction_id: bytes) -> None:
    """Show the transaction ID: its state and its timeline, from prepare through checks and decision to delivery."""
    found = run.reader.describe_transaction(transaction_id.hex())
    events = [*map(event_item, found.events)]
    run.printer.one({**transaction_item(found.transaction), "events": events}, SHOW_COLUMNS)
    run.printer.section([*map(_show_event, events)], EVENT_COLUMNS)


@transaction.command(examples=("tallymq transaction check 5fca32b1908d4a7e0000000700000000",))
@click.argument("transaction_ids", type=identity, nargs=-1, required=True, metavar="ID...")
@pass_run
def check(run: Run, transaction_ids: tuple[bytes, ...]) -> None:
    """Check transactions with their producer group now, instead of when the check is due."""

    def act(text: str) -> Item:
        return {"transaction_id": text, "sessions": run.writer.check_transaction(text)}

    columns = (Column("TRANSACTION", "transaction_id"), Column("PRODUCERS", "sessions", right=True))
    items = for_each(run, [transaction_id.hex() for transaction_id in transaction_ids], act, columns)
    if any(item["sessions"] == 0 for item in items):
        run.printer.say("No producer of the group is connected to any node; the check is sent when one connects.")


def _not_empty(text: str) -> str:
    if not valid_text(text):
        raise click.BadParameter("it must not be empty.")
    return text


def _operator(text: str) -> str:
    if not 1 <= len(valid_text(text).encode()) <= OPERATOR_BYTES_MAX:
        raise click.BadParameter(f"it must be 1 to {OPERATOR_BYTES_MAX} bytes long.")
    return text


_decision_options = parameters(
    click.argument("transaction_ids", type=identity, nargs=-1, metavar="[ID]..."),
    click.option("--group", type=_not_empty, metavar="NAME", help="All in doubt of this producer group."),
    click.option("--older", type=duration, metavar="DURATION", help="All in doubt that were prepared this long ago."),
    click.option(
        "--reason",
        type=_not_empty,
        metavar="TEXT",
        required=True,
        help="Why; shown with the transaction for an hour, then only in the log of a node. Clipped to 255 bytes.",
    ),
    click.option(
        "--operator",
        type=_operator,
        metavar="NAME",
        envvar="TALLYMQ_OPERATOR",
        help="Who decides.  [default: your user name]",
    ),
    yes_option,
)


def _decide(
    run: Run,
    *,
    commit: bool,
    transaction_ids: tuple[bytes, ...],
    group: str | None,
    older: int | None,
    operator: str | None,
    reason: str,
    yes: bool,
) -> None:
    if bool(transaction_ids) == (group is not None or older is not None):
        raise click.UsageError("Give either IDs, or a selection with --group, --older or both.")
    if transaction_ids:
        _decide_ids(run, transaction_ids, commit=commit, operator=operator, reason=reason, yes=yes)
        return
    if not group and not older:
        raise click.UsageError("--older 0 would select the transactions of all running producers.")
    decision = BatchDecision(run, commit=commit, operator=operator or _user(), reason=reason)
    selection = select(run, group, older)
    if selection.transactions:
        decision.ask(selection.transactions, yes=yes)
    else:
        run.printer.say("No transaction matches. `tallymq transaction list --in-doubt` shows the groups that have any.")
    try:
        decision.carry_out(selection)
    finally:
        if run.printer.for_programs:
            run.printer.list([*map(transaction_item, decision.decided)], LIST_COLUMNS, "")


def _decide_ids(run: Run, ids: Sequence[bytes], *, commit: bool, operator: str | None, reason: str, yes: bool) -> None:
    verb = "Commit" if commit else "Roll back"
    texts = [transaction_id.hex() for transaction_id in ids]
    confirm(f"{verb} {', '.join(texts)}?", yes=yes, warning="The first decision is final.")
    who = operator or _user()

    def act(text: str) -> Item:
        return transaction_item(run.writer.decide_transaction(text, commit=commit, operator=who, reason=reason))

    for_each(run, texts, act, LIST_COLUMNS)


def _user() -> str:
    try:
        return getpass.getuser().encode()[:OPERATOR_BYTES_MAX].decode(errors="ignore")
    except KeyError, OSError, ImportError:
        # No user database, as in a bare container.
        raise click.UsageError("The operator's name is required: pass --operator NAME.") from None


@transaction.command(
    examples=("tallymq transaction commit 5fca32b1908d4a7e0000000700000000 --reason 'the transfer is in the ledger'",)
)
@_decision_options
@pass_run
def commit(run: Run, /, **options: Any) -> None:  # noqa: ANN401 - from click
    """Commit transactions by hand: their messages are delivered. The first decision is final."""
    _decide(run, commit=True, **options)


@transaction.command(
    examples=(
        "tallymq transaction rollback 5fca32b1908d4a7e0000000700000000 --reason 'no such row in the ledger'",
        "tallymq transaction rollback --group shop --older 1h --reason 'the shop is retired'",
    )
)
@_decision_options
@pass_run
def rollback(run: Run, /, **options: Any) -> None:  # noqa: ANN401 - from click
    """Roll transactions back by hand: their messages are never delivered. The first decision is final."""
    _decide(run, commit=False, **options)


@transaction.command(examples=("tallymq transaction adopt 9c1f04be7a52d3e86b0d47f1c2a9e355 sqlite:///bank.db",))
@click.argument("former", metavar="DATABASE_ID")
@url_argument
@yes_option
@pass_run
def adopt(run: Run, former: str, urls: Sequence[str], yes: bool) -> None:
    """Let a database decide the transactions of one that it has replaced, as after a restore or a failback.

    `tallymq doctor` and the clients' logs name the DATABASE_ID. The next checks roll back what that database has
    prepared until now, unless this one has its marker. The URL may be in TALLYMQ_DATABASE_URL instead.
    """
    from tallymq._db import lineage

    # The error must not quote it: it may be a misplaced URL with its password.
    if not re.fullmatch("[0-9a-f]{32}([0-9a-f]{16})?", former):
        raise click.UsageError("The first argument is the 32 or 48 digits that `tallymq doctor` prints.")
    with opened(urls) as database:
        question = f"Is database {former} gone, or now a replica of this one?"
        warning = f"If database {former} is still in use, its committed messages may be lost."
        confirm(question, yes=yes, warning=warning)
        if not database.ask(lambda dialect: lineage.adopt(dialect, former)):
            raise click.UsageError(f"No client of this database was asked about {former}. See `tallymq doctor`.")
    run.printer.one({"adopted": former}, (Column("Adopted", "adopted"),))
    run.printer.say("The next checks decide its transactions. `tallymq transaction check ID` asks at once.")
