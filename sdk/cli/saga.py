"""`tallymq saga`: lists, shows, retries, ends and counts the sagas in a starter's database."""

import asyncio
import contextlib
import signal
from collections.abc import Iterator, Sequence
from dataclasses import asdict, replace
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from tallymq._base.formats import time_text
from tallymq._base.process_one import exit_on_sigterm
from tallymq.cli.command import Group, Run, confirm, dry_run_option, pass_run, yes_option
from tallymq.cli.database_url import URL_VARIABLE, given_url, url_argument
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure, after_change, failure_of_error, usage_errors
from tallymq.cli.listening import listening
from tallymq.cli.printer import Column
from tallymq.cli.progress import ProgressBar
from tallymq.exceptions import TallyError

if TYPE_CHECKING:
    from tallymq._base.records import Outgoing
    from tallymq._relay.database import Database
    from tallymq._runtime.runtime import Runtime
    from tallymq.client import Tally
    from tallymq.sagas.ending import Refusal
    from tallymq.sagas.store import StoredSaga

RETRIES_AT_ONCE = 256
STATES = ("stuck", "compensating", "confirming", "running", "closed", "failed", "done")
"""In the order of a listing: what needs attention comes first."""
_COLUMNS = (
    Column("ID", "id"),
    Column("SAGA", "name"),
    Column("GROUP", "group"),
    Column("STATE", "state"),
    Column("WAITS FOR", "waits_for"),
    Column("CHANGED", "changed"),
    Column("REASON", "reason"),
)
_LINES = tuple(Column(each.title.capitalize(), each.key) for each in _COLUMNS)
_EVENTS = (Column("TIME", "time"), Column("TOPIC", "topic"), Column("EVENT", "event"), Column("DETAIL", "detail"))
_STEPS = (Column("STEP", "topic"), Column("GROUP", "group"), Column("EFFECT", "effect"))
_ABORT_PLAN = (*_STEPS, Column("WILL BE UNDONE BY", "compensation"))

name_option = click.option("--name", default="", help="Only sagas of this name.")
group_option = click.option("--group", default="", help="Only sagas of this producer group.")

saga = Group(
    name="saga",
    help="Inspect, retry and end sagas, in the database of the application that started them.\n\n"
    f"The URL may be in {URL_VARIABLE}, which keeps its password out of the process list.",
)


@saga.command(
    name="list", examples=("tallymq saga list postgresql://bank@localhost/bank", "tallymq saga list --state stuck")
)
@url_argument
@click.option("--state", "states", type=click.Choice(STATES), multiple=True, help="Only this state; may be repeated.")
@name_option
@group_option
@click.option("--limit", type=click.IntRange(1, 10_000), default=100, show_default=True, help="The most to list.")
@pass_run
def list_(run: Run, urls: Sequence[str], states: Sequence[str], name: str, group: str, limit: int) -> None:
    """List sagas: the stuck ones first and the finished ones last, each by its latest change."""
    from tallymq.sagas import store

    wanted = [each for each in STATES if each in states or not states]
    with opened(urls) as database:
        found = database.ask(lambda _dialect: store.in_states(wanted, limit + 1, group, name))
    run.printer.list([_item(each) for each in found[:limit]], _COLUMNS, "No sagas.")
    if len(found) > limit:
        run.printer.say("There are more. Raise --limit, or give --state or --name.")


@saga.command(examples=("tallymq saga show order-17 postgresql://bank@localhost/bank",))
@click.argument("saga_id", metavar="ID")
@url_argument
@name_option
@group_option
@pass_run
def show(run: Run, saga_id: str, urls: Sequence[str], name: str, group: str) -> None:
    """Show a saga and its timeline."""
    with opened(urls) as database:
        found = _find(database, saga_id, group, name)
    events = [
        {"time": time_text(each.time_ms), "topic": each.topic, "event": each.event, "detail": each.detail}
        for each in found.progress.events
    ]
    steps = [asdict(each) for each in found.progress.steps]
    run.printer.one(_item(found) | {"steps": steps, "results": found.progress.results, "timeline": events}, _LINES)
    run.printer.section(events, _EVENTS)


@saga.command(
    examples=(
        "tallymq saga retry order-17 postgresql://bank@localhost/bank",
        "tallymq saga retry --stuck --name transfer",
    )
)
@click.argument("words", nargs=-1, metavar="[ID] [DATABASE_URL]")
@click.option("--stuck", is_flag=True, help="Retry every stuck saga, in place of one ID.")
@name_option
@group_option
@pass_run
def retry(run: Run, words: Sequence[str], stuck: bool, name: str, group: str) -> None:
    """Have a saga send its outstanding command again, or run its callback again. It is safe to repeat.

    The request is a message to the saga's reply topic. The application acts on it as soon as it runs.
    """
    if not stuck and (not words or (len(words) == 1 and "://" in words[0])):
        raise click.UsageError("Give a saga's ID, or --stuck.")
    with opened(words if stuck else words[1:]) as database, run.client() as client:
        found = _stuck(database, group, name) if stuck else [_find(database, words[0], group, name)]
        requests = []
        with contextlib.closing(ProgressBar(run.printer, "Reading the sagas")) as bar:
            for each in found:
                requests.append(_retry_request(each))
                bar.add(1)
        with contextlib.closing(ProgressBar(run.printer, "Retrying")) as bar:
            for first in range(0, len(requests), RETRIES_AT_ONCE):
                bar.advance(first, len(requests))
                _publish(client, *requests[first : first + RETRIES_AT_ONCE])
    run.printer.one({"retried": len(requests)}, (Column("Retried", "retried"),))


@saga.command(examples=("tallymq saga abort order-17 --dry-run", "tallymq saga abort order-17 --yes"))
@click.argument("saga_id", metavar="ID")
@url_argument
@name_option
@group_option
@dry_run_option
@yes_option
@pass_run
def abort(run: Run, saga_id: str, urls: Sequence[str], name: str, group: str, dry_run: bool, yes: bool) -> None:
    """Compensate every step that may have been done, and then run on_failed. It is safe to repeat.

    It shows the plan first. It is refused once confirmations have begun, and if the latest step has no compensation.
    The application sends the compensations as soon as it runs.
    """
    from tallymq.sagas import ending

    with opened(urls) as database:
        while True:
            found = _find(database, saga_id, group, name)
            steps = _show_plan(run, found, ending.abort_refusal(found.progress), _ABORT_PLAN)
            if dry_run or found.progress.has_ended:
                break
            confirm("Send these compensations, last step first, and then run on_failed?", yes=yes)
            with run.client() as client:
                if aborted := database.ask(partial(ending.abort, shown=found.progress)):
                    found = replace(found, progress=aborted)
                    _start_compensations(run, client, found)
                    break
            run.printer.say("The saga has moved on meanwhile.")
    _print_ending(run, found, steps, dry_run=dry_run)


def _start_compensations(run: Run, client: Tally, found: StoredSaga) -> None:
    """Wake the starter, unless it is compensating already."""
    if found.progress.stuck_reason:
        with after_change("The abort is stored, and a repeat of this command tells the application."):
            _publish(client, _retry_request(found))
    run.printer.say("The saga ends as failed once the application has compensated it. `tallymq saga show` follows it.")


@saga.command(examples=("tallymq saga close order-17 --reason 'refunded by hand, ticket 4711'",))
@click.argument("saga_id", metavar="ID")
@url_argument
@click.option("--reason", required=True, help="Why it is closed, for `saga show`. Up to 500 characters.")
@name_option
@group_option
@dry_run_option
@yes_option
@pass_run
def close(
    run: Run, saga_id: str, urls: Sequence[str], reason: str, name: str, group: str, dry_run: bool, yes: bool
) -> None:
    """End a saga as it is, with no further command and no callback. It is safe to repeat, and keeps the first reason.

    Use it for a saga that can never be compensated, and settle its steps by hand. Its last command may still run.
    """
    from tallymq.sagas import ending
    from tallymq.sagas.protocol import REASON_LENGTH_MAX

    if not reason.strip() or not reason.isprintable() or len(reason) > REASON_LENGTH_MAX:
        raise click.UsageError(f"--reason is one line of 1 to {REASON_LENGTH_MAX} characters.")
    with opened(urls) as database:
        while True:
            found = _find(database, saga_id, group, name)
            steps = _show_plan(run, found, ending.close_refusal(found.progress), _STEPS)
            if dry_run or found.progress.has_ended:
                break
            if found.progress.topic:
                run.printer.say(f"Its command on {found.progress.topic} is not withdrawn, and may still run.")
            confirm("Close the saga for good, leave its steps as they are, and run no callback?", yes=yes)
            if closed := database.ask(partial(ending.close, shown=found.progress, reason=reason)):
                found = replace(found, progress=closed)
                break
            run.printer.say("The saga has moved on meanwhile.")
    _print_ending(run, found, [step | {"compensation": None} for step in steps], dry_run=dry_run)


def _show_plan(run: Run, found: StoredSaga, refusal: Refusal | None, columns: Sequence[Column]) -> list[dict[str, Any]]:
    """Print and return the steps of the plan, which is empty if the saga has ended. Raises the refusal."""
    from tallymq.sagas import ending

    if refusal is not None:
        raise Failure(Exit.REFUSED, refusal.message, hint=refusal.hint, definite=True)
    if found.progress.has_ended:
        run.printer.say(f"The saga has ended as {found.progress.state} already.")
        return []
    steps = [each._asdict() for each in ending.plan(found.progress)]
    if not run.printer.for_programs:
        run.printer.table(steps, columns)
        run.printer.flush()
    return steps


def _print_ending(run: Run, found: StoredSaga, steps: Sequence[dict[str, Any]], *, dry_run: bool) -> None:
    if run.printer.for_programs:
        run.printer.one(_item(found) | {"plan": steps, "dry_run": dry_run}, ())
    elif dry_run:
        run.printer.say("Nothing was changed.")
    elif found.progress.has_ended:
        run.printer.lines(_item(found), _LINES)


def _retry_request(found: StoredSaga) -> Outgoing:
    from tallymq.sagas.protocol import reply_topic

    if found.progress.has_ended:
        raise Failure(Exit.REFUSED, f"The saga has ended as {found.progress.state}.", definite=True)
    return found.progress.retry().to(reply_topic(found.group, found.name), {})


def _publish(client: Tally, *requests: Outgoing) -> None:
    """Send requests together, so that they share frames. Raises Failure, once each has its outcome."""
    from tallymq._runtime import flows

    async def publish(runtime: Runtime) -> None:
        sending = (runtime.engine.publish(each, client.settings.timeout_s) for each in requests)
        for outcome in await asyncio.gather(*sending, return_exceptions=True):
            if isinstance(outcome, BaseException):
                raise outcome

    try:
        client._drive(flows.on_engine(publish))
    except TallyError as error:
        raise failure_of_error(error) from None


@saga.command(name="forget-callback", examples=("tallymq saga forget-callback on_done --group bank-a --name transfer",))
@click.argument("callback", metavar="on_done|on_failed")
@url_argument
@click.option("--name", required=True, help="The saga's name.")
@click.option("--group", required=True, help="The saga's producer group.")
@pass_run
def forget_callback(run: Run, callback: str, urls: Sequence[str], name: str, group: str) -> None:
    """Let sagas end without a callback that no process has, and never run it for those that have ended.

    A process that still has the callback registers it again.
    """
    from tallymq.sagas.callbacks import CallbackRows
    from tallymq.sagas.pruning import callback_rows

    # Not click.Choice, whose error would quote a misplaced URL with its password.
    if callback not in {"on_done", "on_failed"}:
        raise click.UsageError("The first argument is on_done or on_failed.")
    state = callback.removeprefix("on_")
    rows = callback_rows(group, name, state)
    with opened(urls) as database:
        count = database.ask(lambda dialect: CallbackRows(group, name).forget_noted(dialect, state))
        while deleted := database.ask(rows.delete_page):
            count += deleted
    run.printer.one({"deleted": count}, (Column("Deleted", "deleted"),))


@saga.command(
    examples=(
        "tallymq saga metrics --listen-http 127.0.0.1:7075",
        "tallymq saga metrics sqlite:///bank.db > sagas.prom",
    )
)
@url_argument
@click.option("--listen-http", default="", metavar="HOST:PORT", help="Keep running, and serve /metrics and /health.")
@pass_run
def metrics(run: Run, urls: Sequence[str], listen_http: str) -> None:
    """Count the unfinished sagas in Prometheus's format, for the alert on stuck ones."""
    if listen_http:
        exit_on_sigterm()
    from tallymq.sagas import store
    from tallymq.sagas.metrics import page, serve

    with opened(urls) as database, listening(listen_http) as listener:
        counts = database.ask(lambda _dialect: store.count_unfinished())
        if listener is not None:
            signal.signal(signal.SIGTERM, signal.default_int_handler)
            with contextlib.suppress(KeyboardInterrupt):
                asyncio.run(serve(database.background_sql(), listener, counts))
        elif run.printer.for_programs:
            keys = ("group", "name", "state", "count")
            run.printer.list([dict(zip(keys, (*key, count), strict=True)) for key, count in counts.items()], (), "")
        else:
            run.printer.text(page(counts))


@contextlib.contextmanager
def opened(urls: Sequence[str]) -> Iterator[Database]:
    """Check the URL, and turn the block's errors into failures."""
    from tallymq._db.urls import is_url
    from tallymq._relay.database import Database

    url = given_url(urls)
    if len(urls) > 1 or not is_url(url):
        raise click.UsageError(f"Give one database URL as the last argument, or set {URL_VARIABLE}.")
    with usage_errors():
        yield Database(url)


def _find(database: Database, saga_id: str, group: str, name: str) -> StoredSaga:
    from tallymq.sagas import store

    found = database.ask(lambda _dialect: store.with_id(saga_id, group, name))
    if not found:
        raise Failure(Exit.NOT_FOUND, "No saga has this id.", hint="`tallymq saga list` shows the ids.")
    if len(found) > 1:
        kinds = ", ".join(f"--group {each.group} --name {each.name}" for each in found)
        raise Failure(Exit.USAGE, "Several sagas have this id.", hint=f"Add one of: {kinds}.")
    return found[0]


def _stuck(database: Database, group: str, name: str) -> Iterator[StoredSaga]:
    from tallymq.sagas import store

    after = ""
    while page := database.ask(lambda _dialect: store.stuck_after(after, group, name)):  # noqa: B023 - called at once
        yield from page
        after = page[-1].progress.key


def _item(found: StoredSaga) -> dict[str, Any]:
    progress = found.progress
    callback = "on_failed" if progress.phase == "compensation" else "on_done"
    return {
        "id": found.id,
        "name": found.name,
        "group": found.group,
        "state": progress.state,
        "waits_for": progress.topic or (callback if progress.stuck_reason else None),
        "started": time_text(progress.events[0].time_ms),
        "changed": time_text(progress.events[-1].time_ms),
        "reason": progress.stuck_reason or progress.reason or None,
    }
