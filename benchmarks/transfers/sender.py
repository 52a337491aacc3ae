"""The application that debits the source database: a load generator that reads a `Job` from stdin.

It starts the receiver. The measured time ends when the last transfer has been credited, so the rate is that of
completed transfers. The latencies are those of the sender's database transaction; those from its COMMIT to the
receiver's handler are among the details.
"""

import asyncio
import itertools
import json
import random
import statistics
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, contextmanager, suppress
from dataclasses import replace

import psutil
import psycopg

from benchmarks.access import client_access, https_context
from benchmarks.transfers.job import ACCOUNTS, DEBIT, HOT_ACCOUNTS, Job, Run
from tallymq import AsyncTally, Tally
from tallymq.cli.bench.load.latency import Latencies

GROUP = "source"
ENQUEUE = "INSERT INTO outbox (body) VALUES (%s)"
PUBLISH = "INSERT INTO tallymq_messages (topic, message_key, body) VALUES (%s, %s, %s)"
ARRIVAL_S_MAX = 120.0
POLL_S = 0.02
GO_WORKERS = 8
"""The handlers that the receiver in Go runs at a time: as many as Python's default."""

Send = Callable[[float], list[float]]
"""Sends transfers from all callers until a `perf_counter` time, and returns the seconds that each took."""
numbers = itertools.count()
commits: dict[int, float] = {}
"""When each transfer committed, on the clock that the receiver reads too."""


def client_options(job: Job) -> dict[str, object]:
    """Return the client's arguments. Earlier releases have no `mode`."""
    mode = {} if job.shape.mode == "half" else {"mode": job.shape.mode}
    return {"group": GROUP, "checker": job.source, **mode, **client_access()}


def transfers(job: Job, until: float, taken: list[float]) -> Iterator[tuple[int, dict[str, int]]]:
    """Yield one caller's payers and message bodies, and add the time that it takes for each to `taken`."""
    due = time.perf_counter()
    while time.perf_counter() < until or not taken:
        if job.shape.rate:
            due += random.expovariate(job.shape.rate / job.shape.callers)
            time.sleep(max(0.0, due - time.perf_counter()))
        began, account, number = time.perf_counter(), random.randrange(ACCOUNTS), next(numbers)
        yield account % HOT_ACCOUNTS if job.shape.is_hot else account, {"to": account, "number": number}
        commits[number] = time.monotonic()
        taken.append(time.perf_counter() - began)


@contextmanager
def threads(job: Job) -> Iterator[Send]:
    """Run each caller on a thread with its own connection."""
    with ExitStack() as stack:
        has_client = job.url and job.shape.mode != "relay"
        tally = stack.enter_context(Tally(job.url, **client_options(job))) if has_client else None
        connections = [stack.enter_context(psycopg.connect(job.source)) for _ in range(job.shape.callers)]
        pool = stack.enter_context(ThreadPoolExecutor(job.shape.callers))

        def call(db: psycopg.Connection, until: float) -> list[float]:
            taken: list[float] = []
            for payer, body in transfers(job, until, taken):
                if tally is None:
                    db.execute(DEBIT, (payer,))
                    if job.url:
                        db.execute(PUBLISH, (job.topic, str(body["to"]), json.dumps(body)))
                    else:
                        db.execute(ENQUEUE, (json.dumps(body),))
                    db.commit()
                else:
                    with tally.transaction(db) as tx:
                        db.execute(DEBIT, (payer,))
                        tx.publish(job.topic, body, key=str(body["to"]))
            return taken

        yield lambda until: [one for each in pool.map(call, connections, [until] * job.shape.callers) for one in each]


@contextmanager
def tasks(job: Job) -> Iterator[Send]:
    """Run each caller as an asyncio task with its own connection."""
    stack, connections = AsyncExitStack(), list[psycopg.AsyncConnection]()

    async def connect() -> AsyncTally | None:
        for _ in range(job.shape.callers):
            connections.append(await stack.enter_async_context(await psycopg.AsyncConnection.connect(job.source)))
        if not job.url:
            return None
        return await stack.enter_async_context(AsyncTally(job.url, **client_options(job)))

    async def call(db: psycopg.AsyncConnection, until: float) -> list[float]:
        taken: list[float] = []
        for payer, body in transfers(job, until, taken):
            if tally is None:
                await db.execute(DEBIT, (payer,))
                await db.execute(ENQUEUE, (json.dumps(body),))
                await db.commit()
            else:
                async with tally.transaction(db) as tx:
                    await db.execute(DEBIT, (payer,))
                    tx.publish(job.topic, body, key=str(body["to"]))
        return taken

    async def send(until: float) -> list[float]:
        taken = [one for each in await asyncio.gather(*(call(db, until) for db in connections)) for one in each]
        # The client sends its last decisions on this loop, so the loop must run until they have had their effect.
        await asyncio.to_thread(wait_for_credits, job)
        return taken

    with asyncio.Runner() as runner:
        try:
            tally = runner.run(connect())
            yield lambda until: runner.run(send(until))
        finally:
            runner.run(stack.aclose())


def wait_for_credits(job: Job) -> None:
    """Wait until the target has gained what the source has lost. Raises RuntimeError if it gains more, or never."""
    total, deadline = "SELECT sum(balance) FROM account", time.monotonic() + ARRIVAL_S_MAX
    with psycopg.connect(job.source) as source, psycopg.connect(job.target, autocommit=True) as target:
        debited = -source.execute(total).fetchone()[0]
        while (credited := target.execute(total).fetchone()[0]) < debited and time.monotonic() < deadline:
            time.sleep(POLL_S)
    if credited != debited:
        raise RuntimeError(f"{debited} transfers were debited and {credited} credited")


def cpu_s(pid: int) -> float:
    """Return the CPU time of a process and its children, including those that have exited."""
    parent = psutil.Process(pid)
    total = sum(parent.cpu_times()[:4])
    for child in parent.children():
        with suppress(psutil.NoSuchProcess):
            total += sum(child.cpu_times()[:2])
    return total


def raft_entries(metrics_url: str) -> float:
    """Return the number of entries that a node has applied, over all shards."""
    if not metrics_url:
        return 0.0
    with urllib.request.urlopen(metrics_url, timeout=30, context=https_context()) as reply:
        lines = reply.read().decode().splitlines()
    return sum(float(line.split()[1]) for line in lines if line.startswith("tallymq_shard_applied_index"))


def measure(job: Job, send: Send, pids: dict[str, list[int]]) -> dict[str, object]:
    """Warm up, measure, and return the summary that `benchmarks.measure` expects."""

    def complete(seconds: float) -> list[float]:
        taken = send(time.perf_counter() + seconds)
        if not job.shape.is_async:
            wait_for_credits(job)
        return taken

    def cpu() -> dict[str, float]:
        return {"sender": time.process_time()} | {name: sum(map(cpu_s, each)) for name, each in pids.items()}

    # The first transfers wait for the receiver to start. A warm-up during that time would only build a backlog.
    complete(0.0)
    complete(job.warm_up_s)
    commits.clear()
    entries, before = raft_entries(job.metrics_url), cpu()
    print("begin", flush=True)
    began = time.perf_counter()
    taken = complete(job.seconds)
    seconds = time.perf_counter() - began
    print("end", flush=True)
    spent = {name: value - before[name] for name, value in cpu().items()}
    details = {f"{name} CPU us": value / len(taken) * 1e6 for name, value in spent.items()}
    latencies = Latencies()
    for one in taken:
        latencies.note(one)
    return {
        "operations": len(taken),
        "body_bytes": 0,
        "seconds": seconds,
        "client_cpu_s": sum(spent.values()),
        "latencies_us": latencies.pairs(),
        "details": {**details, "Raft entries": (raft_entries(job.metrics_url) - entries) / len(taken)},
    }


@contextmanager
def old_snapshot(job: Job) -> Iterator[None]:
    """Keep a snapshot of the source open if the job asks for one."""
    with psycopg.connect(job.source) as reader:
        if job.shape.has_old_snapshot:
            reader.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            reader.execute("SELECT count(*) FROM account")
        yield


@contextmanager
def relay(job: Job, *options: str) -> Iterator[dict[str, int]]:
    """Run `tallymq relay` if the job asks for it, and yield its process id by name."""
    if not job.url or job.shape.mode != "relay":
        yield {}
        return
    command = [sys.executable, "-m", "tallymq.cli", "--server", job.url, "relay", job.source, *options]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            yield {"relay": process.pid}
        finally:
            process.terminate()


def delivery_ms(arrivals: list[tuple[int, float]]) -> dict[str, float]:
    """Return the median and the 99th percentile of the time from COMMIT to the receiver."""
    delays = sorted(1000 * (arrived - commits[number]) for number, arrived in arrivals if number in commits)
    return {"to handler p50 ms": statistics.median(delays), "to handler p99 ms": delays[len(delays) * 99 // 100]}


def start_child(job: Job, *, is_receiver: bool) -> subprocess.Popen[str]:
    """Start the receiver, or a sender that answers a `Run` on each line. Both end when their stdin is closed."""
    if job.go_program:
        kind, database, goroutines = (
            ("credit", job.target, GO_WORKERS) if is_receiver else ("debit", job.source, job.shape.callers)
        )
        flags = [f"-address={job.url.removeprefix('tally://')}", f"-topic={job.topic}", f"-database={database}"]
        command = [job.go_program, *flags, f"-in-flight={goroutines}", kind]
    else:
        command = [sys.executable, "-m", f"benchmarks.transfers.{'receiver' if is_receiver else 'callers'}"]
    child = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    if not job.go_program:
        print(job.line, file=child.stdin, flush=True)
    return child


def run_in_children(job: Job) -> dict[str, object]:
    """Measure senders in processes of their own, and return the summary."""
    share = replace(job, shape=replace(job.shape, callers=job.shape.callers // job.shape.processes))
    with ExitStack() as stack:
        receiver = stack.enter_context(start_child(job, is_receiver=True))
        stack.callback(receiver.communicate)
        senders = [stack.enter_context(start_child(share, is_receiver=False)) for _ in range(job.shape.processes)]
        for sender in senders:
            stack.callback(sender.stdin.close)  # All end at once, instead of one after another.

        def send(until: float) -> list[float]:
            run = Run((job.topic,), max(0.0, until - time.perf_counter()), share.shape.callers)
            for sender in senders:
                print(run.line, file=sender.stdin, flush=True)
            return [taken for sender in senders for taken in json.loads(sender.stdout.readline())]

        pids = {"Go sender" if job.go_program else "Python senders": [sender.pid for sender in senders]}
        return measure(job, send, pids | {"receiver": [receiver.pid], "PostgreSQL": [job.database_pid]})


def run_in_python(job: Job) -> dict[str, object]:
    """Measure this process as the sender, and return the summary."""
    with start_child(job, is_receiver=True) as receiver:
        with old_snapshot(job), relay(job) as pids, (tasks if job.shape.is_async else threads)(job) as send:
            others = pids | {"receiver": receiver.pid, "PostgreSQL": job.database_pid}
            summary = measure(job, send, {name: [pid] for name, pid in others.items()})
        summary["details"] |= delivery_ms(json.loads(receiver.communicate()[0]))
    return summary


def main() -> None:
    """Run the job and print its summary as one line of JSON."""
    job = Job.read()
    run = run_in_children if job.go_program or job.shape.processes > 1 else run_in_python
    print(json.dumps(run(job)), flush=True)


if __name__ == "__main__":
    main()
