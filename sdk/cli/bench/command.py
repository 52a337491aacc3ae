"""`tallymq bench`: measures a cluster on a temporary topic."""

import math
import secrets
import statistics
import time
from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

import click

from tallymq._base.optional import load
from tallymq.cli.bench.load.offer import BODY_BYTES_MIN, GROUP, KINDS, Kind, Offer
from tallymq.cli.bench.nodes import node_figures, snapshot
from tallymq.cli.command import Command, Run, pass_run
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure, PartlyDone
from tallymq.cli.interruption import terminated_as_interrupted
from tallymq.cli.printer import Column, Item, show
from tallymq.cli.values import duration_between, size
from tallymq.exceptions import ConfigurationError
from tallymq.proto.refusals import Error

if TYPE_CHECKING:
    from tallymq.cli.bench.load.result import Result

BODY_BYTES_MAX = 1 << 20
DURATION_MS_MIN, DURATION_MS_MAX = 1_000, 3_600_000
WARM_UP_MS_MAX = 600_000
TIMEOUT_S_MAX = 600.0
CLEAN_UP_S = 30.0
CLIENTS_EACH_MAX = 200
"""With three nodes, their connections fit the usual limit of 1,024 open files."""
FIGURES = ("operations_per_s", "mb_per_s", "p50_ms", "p90_ms", "p99_ms", "p999_ms", "max_ms", "client_cpu_us")


def _show_number(value: object) -> str:
    return f"{value:,.2f}" if isinstance(value, float) else show(value)


COLUMNS = (
    Column("RUN", "run"),
    Column("PER SECOND", "operations_per_s", _show_number, right=True),
    Column("MB/S", "mb_per_s", _show_number, right=True),
    Column("P50 MS", "p50_ms", _show_number, right=True),
    Column("P90 MS", "p90_ms", _show_number, right=True),
    Column("P99 MS", "p99_ms", _show_number, right=True),
    Column("P99.9 MS", "p999_ms", _show_number, right=True),
    Column("MAX MS", "max_ms", _show_number, right=True),
    Column("CLIENT CPU US", "client_cpu_us", _show_number, right=True),
    Column("FAILED", "failed", right=True),
    Column("NEVER SENT", "unsent", right=True),
)


def _body_size(text: str) -> int:
    size_bytes = size(text)
    if not BODY_BYTES_MIN <= size_bytes <= BODY_BYTES_MAX:
        raise click.BadParameter(f"{text!r} is not between {BODY_BYTES_MIN} bytes and 1MiB.")
    return size_bytes


@click.command(
    cls=Command,
    examples=(
        "tallymq bench",
        "tallymq bench publish --size 4KiB --in-flight 256 --duration 30s --repeats 5",
        "tallymq bench --clients 128",
        "tallymq bench transactions --rate 500 -o json",
    ),
)
@click.argument("kind", type=click.Choice(KINDS), default="transactions")
@click.option("--in-flight", type=click.IntRange(1, 10_000), default=64, show_default=True,
              help="Callers, each with one operation at a time; with --rate the most in flight.")  # fmt: skip
@click.option("--rate", type=click.FloatRange(0, 1_000_000, min_open=True),
              help="Start so many operations a second, regardless of replies (open loop). Without it each "
              "caller begins when its last one ended (closed loop).")  # fmt: skip
@click.option("--size", "body_bytes", type=_body_size, default="1KiB", show_default=True, metavar="SIZE",
              help="Size of each random body, 16 bytes to 1MiB.")  # fmt: skip
@click.option("--duration", "duration_ms", type=duration_between(DURATION_MS_MIN, DURATION_MS_MAX), default="10s",
              show_default=True, metavar="DURATION", help="Measured time of a run, at most 1h.")  # fmt: skip
@click.option("--warm-up", "warm_up_ms", type=duration_between(0, WARM_UP_MS_MAX), default="2s", show_default=True,
              metavar="DURATION", help="Warm-up before each run, at most 10m.")  # fmt: skip
@click.option("--repeats", type=click.IntRange(1, 20), default=1, show_default=True, help="Runs; medians count.")
@click.option("--processes", type=click.IntRange(1, 64), default=1, show_default=True,
              help="Load processes; each uses at most one core.")  # fmt: skip
@click.option("--clients", type=click.IntRange(1, 10_000),
              help="Client processes to imitate, each with its own connections and at least one caller; at most "
              f"{CLIENTS_EACH_MAX} for each of --processes.  [default: --processes]")  # fmt: skip
@click.option("--queues", type=click.IntRange(1, 1024), default=4, show_default=True, help="Queues of the topic.")
@click.option("--keep", is_flag=True, help="Leave the topic and its messages behind.")
@pass_run
def bench(
    run: Run,
    kind: Kind,
    in_flight: int,
    rate: float | None,
    body_bytes: int,
    duration_ms: int,
    warm_up_ms: int,
    repeats: int,
    processes: int,
    clients: int | None,
    queues: int,
    keep: bool,
) -> None:
    """Measure the cluster's throughput and latency, as a program using this client would see them.

    KIND is publish (until stored on a majority), transactions (prepare and commit, the default), or end-to-end (publish
    until the consumer has it). It creates a topic and deletes it at the end. Latency counts from when an operation was
    due; a closed loop is corrected for coordinated omission.

    This is real load: it competes with the cluster's other users for disk and CPU.
    """
    if kind == "end-to-end" and processes > 1:
        raise click.UsageError("end-to-end is measured by one process: it consumes its own messages.")
    if clients is not None:
        if not processes <= clients <= CLIENTS_EACH_MAX * processes:
            raise click.UsageError(f"--clients must be 1 to {CLIENTS_EACH_MAX} for each of --processes.")
        in_flight = max(in_flight, clients)
    if in_flight < processes:
        raise click.UsageError("--in-flight is shared by --processes: it cannot be less.")
    # NaN passes the range check, and a share of 0 would mean a closed loop at full load.
    if rate is not None and (math.isnan(rate) or rate / processes == 0):
        raise click.UsageError(f"--rate is {rate}: it must be a number above 0, for each of --processes.")
    offer = Offer(
        url=f"tally://{','.join(run.servers)}",
        kind=kind,
        topic=f"bench-{secrets.token_hex(4)}",
        body_bytes=body_bytes,
        in_flight=in_flight,
        rate=rate or 0.0,
        seconds=duration_ms / 1000,
        warm_up_s=warm_up_ms / 1000,
        timeout_s=min(TIMEOUT_S_MAX, run.timeout_ms / 1000),
        cluster=run.cluster,
        forwarding=run.forwarding,
        credential_file=run.credential_file,
        clients=clients or processes,
        **run.tls_files(),
    )
    # The load processes are in their own sessions, so only this process can stop them and delete the topic.
    undo = terminated_as_interrupted()
    try:
        results, of_nodes, is_left = _run_measurement(run, _split_load(offer, processes), repeats, queues, keep)
    finally:
        undo()
    _print(run, {**_item(offer, processes, clients, duration_ms, results), **of_nodes})
    failed = sum(result.failures.total() for result in results)
    if failed or is_left:
        reported = [f"{failed} operations failed, the last: {results[-1].last_failure}"] if failed else []
        reported += ["the topic was not deleted"] if is_left else []
        raise PartlyDone(Exit.PARTLY_DONE, f"{'; '.join(reported)}.")


def _split_load(offer: Offer, processes: int) -> list[Offer]:
    """Return a share of the load for each process."""

    def share(total: int, number: int) -> int:
        return total // processes + (number < total % processes)

    rate = offer.rate / processes
    return [
        replace(offer, in_flight=share(offer.in_flight, number), clients=share(offer.clients, number), rate=rate)
        for number in range(processes)
    ]


def _run_measurement(
    run: Run, offers: Sequence[Offer], repeats: int, queues: int, keep: bool
) -> tuple[list[Result], Item, bool]:
    """Create the topic, measure, and delete it. Return the results, the nodes' figures and if the topic is left."""
    try:
        load("hdrh.histogram", "HdrHistogram", purpose="Measuring", install="hdrhistogram")
    except ConfigurationError as error:
        raise Failure(Exit.FAILURE, error.message, hint=error.hint, definite=True) from error
    from tallymq.cli.bench.processes import measure

    topic = offers[0].topic
    run.writer.create_topic(topic, queues=queues)
    is_left = False
    try:
        run.printer.say(f"Measuring on topic {topic}.")
        before = snapshot(run)
        results = [measure(offers) for _ in range(repeats)]
        operations = sum(result.operations + result.warm_up_operations for result in results)
        rate = statistics.median(result.operations_per_s for result in results)
        of_nodes = node_figures(before, snapshot(run) if before else None, operations, rate)
    finally:
        if keep:
            run.printer.say(f"The topic is kept; `tallymq topic delete {topic}` removes it.")
        else:
            is_left = not _deleted(run, topic)
    return results, of_nodes, is_left


def _deleted(run: Run, topic: str) -> bool:
    """Delete the topic, after rolling back what the load left in doubt. Report a failure and return False."""
    end = time.monotonic() + CLEAN_UP_S
    while True:
        try:
            run.writer.delete_topic(topic, missing_ok=False)
            return True
        except Failure as failure:
            if failure.name == Error.TOPIC_IN_DOUBT and time.monotonic() < end and _rolled_back(run, topic):
                continue
            run.printer.failure(failure)
            run.printer.say(f"Topic {topic} was not deleted; `tallymq topic delete {topic}` removes it.")
            return False


def _rolled_back(run: Run, topic: str) -> bool:
    """Roll back this topic's abandoned transactions. Return False if that fails."""
    try:
        for found in run.reader.list_transactions(in_doubt=True, producer_group=GROUP, limit=1000).transactions:
            if found.topic == topic:
                run.writer.decide_transaction(
                    found.transaction_id, commit=False, operator="tallymq bench", reason="left by a measurement"
                )
    except Failure as failure:
        # A check decided it meanwhile, which is just as good.
        return failure.name in {Error.ALREADY_COMMITTED, Error.HANDLE_EXPIRED, Error.UNKNOWN_TRANSACTION}
    return True


def _run_item(number: int, result: Result) -> dict[str, object]:
    return {
        "run": number,
        "operations": result.operations,
        "operations_per_s": result.operations_per_s,
        "mb_per_s": result.mb_per_s,
        "p50_ms": result.safe.percentile_ms(50.0),
        "p90_ms": result.safe.percentile_ms(90.0),
        "p99_ms": result.safe.percentile_ms(99.0),
        "p999_ms": result.safe.percentile_ms(99.9),
        "max_ms": result.safe.max_ms,
        "client_cpu_us": round(result.client_cpu_s / max(1, result.operations) * 1e6, 1),
        "unsent": result.unsent,
        "failed": result.failures.total(),
        "failures": dict(result.failures),
        "histogram": result.seen.encoded() if result.seen.count else None,
    }


def _item(offer: Offer, processes: int, clients: int | None, duration_ms: int, results: Sequence[Result]) -> Item:
    """Return the JSON item: the parameters, the medians and each run."""
    runs = [_run_item(number, result) for number, result in enumerate(results, 1)]
    rates = [result.operations_per_s for result in results]
    median = statistics.median(rates)
    return {
        "kind": offer.kind,
        "topic": offer.topic,
        "body_bytes": offer.body_bytes,
        "in_flight": offer.in_flight,
        "rate": offer.rate or None,
        "processes": processes,
        "clients": clients,
        "duration_ms": duration_ms,
        **{name: round(statistics.median(float(str(each[name])) for each in runs), 3) for name in FIGURES},
        "spread": round((max(rates) - min(rates)) / median, 3) if median else None,
        "runs": runs,
    }


def _print(run: Run, item: Item) -> None:
    if run.printer.for_programs:
        run.printer.one(item, ())
        return
    runs = item["runs"]
    assert isinstance(runs, list)
    median = [{**item, "run": "median", "failed": None, "unsent": None}] if len(runs) > 1 else []
    run.printer.list([*runs, *median], COLUMNS, "")
