"""Runs steady load on three real nodes, and fails unless their memory, files and keys level off."""

import argparse
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

from tallymq import Tally
from tallymq.admin import AccessKey, Grant
from tests.endurance import plot, sampling, verdict
from tests.endurance.activities import COUNTS_FILE, Site, persist
from tests.support.nodes import Cluster
from tests.support.ports import free_port
from tests.support.waiting import wait_for

ROOT = Path(__file__).resolve().parents[2]
SAMPLES_FILE = "samples.jsonl"
INTERVAL_S = 10.0
START_S = 300.0
OWN_SESSION = ("setsid", "setpriv", "--pdeathsig", "KILL")
"""Linux divides a busy CPU among sessions, so each process gets its own, like a service. It ends with this one."""
SETTINGS = {
    "segment_bytes": 1 << 20,
    "log_kept_bytes": 1 << 20,
    "flush_interval_ms": 5_000,
    "ballast_bytes": 0,
    "dead_letters_kept_ms": 30_000,
    "audit_records_max": 100,
    # Each new tenant gets a share of the audit log, so the count alone would level the keys off only after hours.
    "audit_kept_ms": 120_000,
    "scrub_interval_ms": 120_000,
    "balance_interval_ms": 30_000,
    # The run shares its machine, and elections are not its subject.
    "heartbeat_ms": 1_000,
    "election_ms_min": 5_000,
    "election_ms_max": 10_000,
}


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.endurance", description=__doc__)
    parser.add_argument("--minutes", type=float, default=60, help="a verdict needs at least 15, for the warm-up")
    parser.add_argument("--folder", type=Path, default=ROOT / "build" / "endurance", help="for the results")
    parser.add_argument("--judge", action="store_true", help="only judge and plot the samples of an earlier run")
    options = parser.parse_args()
    folder = options.folder.resolve()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    is_complete = options.judge or run(folder, options.minutes * 60)
    return 0 if judge(folder) and is_complete else 1


def run(folder: Path, seconds: float) -> bool:
    """Append samples to the file until the time is over. Return False if the run ended early."""
    work = folder / "run"
    shutil.rmtree(work, ignore_errors=True)
    with Cluster.create(work, settings=SETTINGS) as cluster, (folder / SAMPLES_FILE).open("w") as samples:
        site = start_cluster(cluster, work)
        with (work / "client.txt").open("w") as log:
            command = [*OWN_SESSION, sys.executable, "-m", "tests.endurance.client_program"]
            # With a heap for every few threads, glibc takes long to reach the peak of each.
            environment = os.environ | {"MALLOC_ARENA_MAX": "1"}
            client = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=log, stderr=log, text=True, env=environment
            )
        with client:
            print(json.dumps(site._asdict()), file=client.stdin, flush=True)
            wait_for("the load", lambda: (work / COUNTS_FILE).exists() or client.poll() is not None, START_S)
            started_s = time.monotonic()
            try:
                while client.poll() is None and all(node.is_running for node in cluster.nodes):
                    at_s = time.monotonic() - started_s
                    found = {"seconds": round(at_s, 1)} | sampling.sample(cluster.nodes, client.pid, work)
                    print(json.dumps(found), file=samples, flush=True)
                    if at_s >= seconds:
                        return True
                    time.sleep(INTERVAL_S - (time.monotonic() - started_s) % INTERVAL_S)
                print(f"A process ended by itself. See the logs in {work}.")
            except KeyboardInterrupt:
                print("The run was interrupted.")
            finally:
                client.kill()
    return False


def start_cluster(cluster: Cluster, work: Path) -> Site:
    """Start the nodes with MQTT, and enforce grants."""
    os.environ["PYTHONPATH"] = str(ROOT)
    mqtt_ports, key = [free_port() for _ in cluster.nodes], AccessKey.generate()
    for node, port in zip(cluster.nodes, mqtt_ports, strict=True):
        node.wrapper, node.program = OWN_SESSION, ("-m", "tests.endurance.node_program")
        node.environment = {"TALLYMQ_LISTEN_MQTT": f"127.0.0.1:{port}"}
        node.start()
    for node in cluster.nodes:
        node.wait_ready(START_S)
    with Tally(cluster.url, timeout_s=START_S) as tally:
        tally.admin.set_auth_mode("enforcing", administrator="admin", key=key)
    with Tally(cluster.url, timeout_s=START_S, credential=key.credential) as tally:
        grants = [*Grant.of_role("producer", "cluster"), *Grant.of_role("consumer", "cluster")]
        persist(tally.admin.add_grants, "admin", grants)
    return Site(cluster.url, [node.metrics_port for node in cluster.nodes], mqtt_ports, key.credential, str(work))


def judge(folder: Path) -> bool:
    """Plot the samples, print what failed, and return whether nothing did."""
    path = folder / SAMPLES_FILE
    # A killed run may have left half a line.
    samples = [json.loads(line) for line in path.read_text().split("\n")[:-1]] if path.exists() else []
    if len(samples) < 2:
        print(f"There are no samples in {path}.")
        return False
    series = verdict.series_of(samples)
    faults = verdict.faults(series)
    (folder / "endurance.svg").write_text(plot.svg(series, faults))
    for name, fault in faults.items():
        print(f"FAILED {name} {fault}")
    end_s = samples[-1]["seconds"]
    cpu_s = sum(points[-1][1] - points[0][1] for name, points in series.items() if name.startswith("cpu:"))
    print(f"{len(faults)} of {len(series)} series failed in {end_s / 60:.1f} minutes, on {cpu_s / end_s:.2f} cores.")
    print(f"The plot is {folder / 'endurance.svg'}.")
    return not faults


if __name__ == "__main__":
    sys.exit(main())
