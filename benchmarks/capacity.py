"""Compare `tallymq plan` with real runs: `python -m benchmarks.capacity [--seconds 8]`. It takes about two minutes.

One `tallymq bench` calibrates the planner. It then predicts three other workloads, and each runs twice: in a closed
loop for its sustainable rate, and on a new cluster at half of the predicted rate for its disk use. A fourth has
many clients, and runs only in the closed loop.

The three nodes are confined to three cores, or to all but one on a smaller machine, and the load gets the rest. The
predictions are scaled to those cores. A rate is valid only if the nodes were busy and other processes were not.
"""

import argparse
import json
import os
import statistics
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import psutil

from benchmarks.measure import module
from benchmarks.processes import CORES, confine
from benchmarks.sink import usage
from tallymq import Tally
from tallymq.cli.bench.load.offer import KINDS
from tallymq.cli.capacity import costs, model, sources
from tests.support.nodes import Cluster
from tests.support.sdk.adapters import Bank, postgres_bank
from tests.support.servers import Postgres
from tests.support.waiting import wait_for

NODES = 3
NODE_CORES = CORES[: min(NODES, len(CORES) - 1)] or CORES
LOAD_CORES = CORES[len(NODE_CORES) :] or CORES
SETTINGS = {"shards": NODES, "spread_queues": True, "balance_interval_ms": 500}
CALLERS = 256
CLIENTS = 128
CALIBRATION = ("transactions", 1024)
WORKLOADS = (("transactions", 256), ("publish", 4096), ("end-to-end", 2048))
BLOCK_BYTES = 4096
OUTBOX_ROWS = 40_000
OUTBOX_ROUNDS = 3
FILL_OUTBOX = (
    "INSERT INTO tallymq_messages (topic, message_key, body) "
    "SELECT 'shipped', mod(n, 10000), repeat(md5(n::text), 32) FROM generate_series(1, %s) AS n"
)


@contextmanager
def new_cluster() -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory() as folder, Cluster.create(Path(folder), NODES, SETTINGS) as cluster:
        cluster.start()
        cluster.wait_balanced()
        confine(cluster.processes(), NODE_CORES)
        yield cluster


def bench(cluster: Cluster, kind: str, size_bytes: int, seconds: int, *options: object) -> dict[str, Any]:
    """Return the result of `tallymq bench`, with `others_cores`: the CPU use of all other processes meanwhile."""
    processes = 1 if kind == "end-to-end" else min(NODES, len(LOAD_CORES))
    command = module(
        "tallymq.cli", "--server", cluster.addresses, "--timeout", "60s", "-o", "json", "bench", kind, "--keep",
        "--size", size_bytes, "--duration", f"{seconds}s", "--queues", NODES, "--processes", processes,
        "--in-flight", CALLERS * processes, *options,
    )  # fmt: skip
    before = others_cpu_s(cluster)
    done = subprocess.run(
        command, capture_output=True, text=True, check=False, preexec_fn=lambda: os.sched_setaffinity(0, LOAD_CORES)
    )
    if done.returncode:
        raise SystemExit(done.stderr)
    used_s, passed_s = (now - then for now, then in zip(others_cpu_s(cluster), before, strict=True))
    return json.loads(done.stdout) | {"others_cores": max(0.0, used_s / passed_s)}


def others_cpu_s(cluster: Cluster) -> tuple[float, float]:
    """Return the CPU time so far of everything but this benchmark, and a clock."""
    machine, own = psutil.cpu_times(), os.times()
    nodes_s = sum(node.cpu_s() for node in cluster.nodes)
    return machine.user + machine.nice + machine.system + machine.steal - nodes_s - sum(own[:4]), own.elapsed


def workload_of(kind: str, size_bytes: int) -> model.Workload:
    is_consumed = kind == "end-to-end"
    return model.Workload(0, size_bytes, "publish" if is_consumed else kind, int(is_consumed), NODES)


def data_bytes(folder: Path) -> int:
    """Return the size of a stopped node's log and tables, without preallocated blocks."""
    empty, total = bytes(BLOCK_BYTES), 0
    for path in folder.rglob("*"):
        if path.suffix == ".sst":
            total += path.stat().st_size
        elif path.is_file() and path.parent.name == "log":
            with path.open("rb") as file:
                total += sum(len(block) for block in iter(lambda: file.read(BLOCK_BYTES), b"") if block != empty)
    return total


def warm_up(cluster: Cluster) -> None:
    """Let the nodes load their code and grow their first log segment, which would count against the first run."""
    bench(cluster, "publish", 8192, 1, "--warm-up", "0")


def follower_us(run: dict[str, Any]) -> float:
    """Return a follower's part of a run's CPU time for a message. The leader takes twice as much."""
    return round(run["server_cpu_us"] / (NODES + 1), 1)


def fit(seconds: int) -> None:
    """Print the reference costs of sdk/cli/capacity/costs.py as measured on this machine."""
    with new_cluster() as cluster:
        warm_up(cluster)
        runs = {kind: [bench(cluster, kind, size, seconds) for size in costs.SIZES_BYTES] for kind in KINDS}
        many = ("--clients", CLIENTS, "--in-flight", CLIENTS)
        lone = {kind: bench(cluster, kind, 1024, seconds, *many) for kind in costs.LONE_US}
    shared_us = {kind: tuple(follower_us(run) for run in runs[kind]) for kind in KINDS}
    consumed = zip(shared_us.pop("end-to-end"), shared_us["publish"], strict=True)
    at_1_kib = costs.SIZES_BYTES.index(1024)
    lone_us = {kind: round(follower_us(run) - shared_us[kind][at_1_kib], 1) for kind, run in lone.items()}
    print(f"MESSAGE_US = {json.dumps(shared_us).replace('[', '(').replace(']', ')')}")
    print(f"LONE_US = {json.dumps(lone_us)}")
    print(f"DELIVERY_US = {tuple(round(both - published, 1) for both, published in consumed)}")
    print(f"# others used up to {max(run['others_cores'] for each in runs.values() for run in each):.2f} cores")


def ship(cluster: Cluster, bank: Bank, relay_pid: int, rows: int) -> tuple[float, float]:
    """Let the relay drain a backlog. Return the CPU time for each row in us: the nodes', and the relay's."""

    def cpu_s() -> tuple[float, float]:
        return sum(node.cpu_s() for node in cluster.nodes), usage(relay_pid)[0]

    with Tally(cluster.url) as tally:
        goal = tally.admin.describe_topic("shipped").messages + rows
        with bank.connect() as db:
            db.execute(FILL_OUTBOX, (rows,))
        before = cpu_s()
        wait_for("the relay", lambda: tally.admin.describe_topic("shipped").messages >= goal, 600, pause_s=1)
    nodes_us, relay_us = ((now - then) * 1e6 / rows for now, then in zip(cpu_s(), before, strict=True))
    return nodes_us, relay_us


def fit_outbox(seconds: int) -> None:
    """Print the costs of the outbox in sdk/cli/capacity/costs.py, from alternating rounds."""
    ratios = []
    with new_cluster() as cluster, Postgres() as server:
        bank = postgres_bank(server)
        bank.prepare()
        cluster.create_topic("shipped", NODES)
        with subprocess.Popen(module("tallymq.cli", "--server", cluster.url, "relay", bank.url())) as relay:
            try:
                ship(cluster, bank, relay.pid, 2_000)  # A warm-up.
                for _ in range(OUTBOX_ROUNDS):
                    publish_us = bench(cluster, "publish", 1024, seconds)["server_cpu_us"]
                    ratios.append([each / publish_us for each in ship(cluster, bank, relay.pid, OUTBOX_ROWS)])
            finally:
                relay.terminate()
    for name, rounds in zip(("OUTBOX_NODES_RATIO", "OUTBOX_SHIPPER_RATIO"), zip(*ratios, strict=True), strict=True):
        print(f"{name} = {statistics.median(rounds):.2f}  # {', '.join(f'{each:.2f}' for each in rounds)}")


def compare_rates(seconds: int) -> float:
    """Print the predicted and the real rates. Return the nodes' slowdown, including that by shared cores."""
    with new_cluster() as cluster:
        warm_up(cluster)
        calibration = bench(cluster, *CALIBRATION, seconds)
        with tempfile.NamedTemporaryFile() as file:
            file.write(json.dumps(calibration).encode())
            file.seek(0)
            speed = sources.from_bench(file)
        slowdown = speed.slowdown * NODES / len(NODE_CORES)
        print(f"calibration: {calibration['server_cpu_us']} us per transaction, {speed.slowdown:.2f} x the reference")
        print("\nmessages/s           predicted      real  error   CPU us: predicted   real  error  nodes busy  others")
        for kind, size_bytes, clients in (*((*each, 1) for each in WORKLOADS), (*CALIBRATION, CLIENTS)):
            workload = replace(workload_of(kind, size_bytes), clients=clients)
            options = ("--clients", clients, "--in-flight", clients) if clients > 1 else ()
            real = bench(cluster, kind, size_bytes, seconds, *options)
            predicted, rate = model.sustainable_rate(workload, slowdown, NODES), real["operations_per_s"]
            predicted_us, real_us = len(NODE_CORES) * 1e6 / predicted, real["server_cpu_us"]
            print(
                f"{kind:12} {size_bytes:5} B {predicted:9,.0f} {rate:9,.0f} {predicted / rate - 1:+6.0%} "
                f"{predicted_us:19.1f} {real_us:6.1f} {predicted_us / real_us - 1:+6.0%} "
                f"{real_us * rate / 1e6 / len(NODE_CORES):11.0%} {real['others_cores']:7.2f}"
                + (f"  from {clients} clients" if clients > 1 else ""),
                flush=True,
            )
    return slowdown


def compare_disks(slowdown: float, seconds: int) -> None:
    print("\nbytes per message    predicted      real  error  messages/s  others")
    for kind, size_bytes in WORKLOADS:
        workload = workload_of(kind, size_bytes)
        rate = round(model.sustainable_rate(workload, slowdown, NODES) / 2)
        with new_cluster() as cluster:
            run = bench(cluster, kind, size_bytes, seconds, "--rate", rate, "--warm-up", "0")
            for node in cluster.nodes:
                node.stop()
            real = sum(data_bytes(node.data) for node in cluster.nodes) / NODES / run["runs"][0]["operations"]
        predicted = model.written_bytes_per_s(replace(workload, rate=rate), slowdown, NODES) / rate
        print(
            f"{kind:12} {size_bytes:5} B {predicted:9,.0f} {real:9,.0f} {predicted / real - 1:+6.0%} "
            f"{run['operations_per_s']:11,.0f} {run['others_cores']:7.2f}",
            flush=True,
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=int, default=8, help="measured time of each run (8)")
    parser.add_argument("--fit", action="store_true", help="measure the planner's reference costs instead")
    parser.add_argument("--fit-outbox", action="store_true", help="measure the outbox's costs, on PostgreSQL")
    given = parser.parse_args()
    if given.fit_outbox:
        fit_outbox(given.seconds)
        return
    if given.fit:
        fit(given.seconds)
        return
    print(f"{NODES} nodes on {len(NODE_CORES)} of {len(CORES)} cores; the target is an error within 25%")
    compare_disks(compare_rates(given.seconds), given.seconds)


if __name__ == "__main__":
    main()
