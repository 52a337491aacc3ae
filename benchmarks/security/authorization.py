"""What authorization costs: `python -m benchmarks.security.authorization [--kind transactions] [--seconds 10]`.

The SDK runs a closed loop against one cluster. In alternating rounds, authorization is off and the client anonymous, or
it is enforced and the client has an access key. The target is a loss of under 5% of the throughput.
"""

from __future__ import annotations

import argparse
import asyncio
import statistics
import tempfile
from dataclasses import replace
from pathlib import Path

from tallymq.admin import AccessKey
from tallymq.admin.access import key_fields
from tallymq.cli.bench.load.offer import KINDS, Offer
from tallymq.cli.bench.load.work import Load
from tallymq.proto import FORWARD_KEY, FORWARD_TO_LEADER, admin_pb2, admin_pb2_grpc
from tests.support.credentials import SECONDS, enable_authorization
from tests.support.nodes import Cluster

TOPIC, USER = "events", "bench"
MODES = {"off": admin_pb2.AUTH_MODE_OFF, "on": admin_pb2.AUTH_MODE_ENFORCING}


def measure(cluster: Cluster, offer: Offer) -> tuple[float, float]:
    """Return the operations per second, and the nodes' CPU microseconds per operation."""
    cpu_s: list[float] = []
    found = asyncio.run(Load(offer).run(lambda _moment: cpu_s.append(sum(node.cpu_s() for node in cluster.nodes))))
    assert not found.failures, found.last_failure
    return found.operations / found.seconds, 1e6 * (cpu_s[1] - cpu_s[0]) / found.operations


def run(cluster: Cluster, key_file: Path, given: argparse.Namespace) -> None:
    """Run the rounds and print their figures."""
    root, key = enable_authorization(cluster, USER), AccessKey.generate()
    options = {"timeout": SECONDS, "metadata": [("authorization", f"Bearer {root}"), (FORWARD_KEY, FORWARD_TO_LEADER)]}
    offer = Offer(cluster.url, given.kind, TOPIC, given.body_bytes, given.in_flight, 0, given.seconds, warm_up_s=1)
    figures: dict[str, list[tuple[float, float]]] = {name: [] for name in MODES}
    with cluster.nodes[0].channel() as channel:
        admin = admin_pb2_grpc.AdminStub(channel)
        admin.CreateUser(admin_pb2.CreateUserRequest(name=USER, **key_fields(key)), **options)
        key_file.write_text(key.credential)
        for number in range(given.rounds):
            # The order alternates, so that a drift of the machine's speed favours neither.
            for name in sorted(MODES, reverse=number % 2 == 1):
                admin.SetAuthMode(admin_pb2.SetAuthModeRequest(mode=MODES[name]), **options)
                rate, cpu_us = measure(cluster, replace(offer, credential_file=str(key_file) if name == "on" else ""))
                figures[name].append((rate, cpu_us))
                print(f"{name:>3}: {rate:,.0f} operations/s, {cpu_us:.1f} us of the nodes' CPU each", flush=True)
    (rate_off, cpu_off), (rate_on, cpu_on) = (
        map(statistics.median, zip(*figures[name], strict=True)) for name in MODES
    )
    print(f"median with authorization: throughput {rate_on / rate_off - 1:+.1%} (target above -5%)")
    print(f"and the nodes' CPU per operation {cpu_on / cpu_off - 1:+.1%}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--kind", choices=KINDS, default="transactions", help="of operation (transactions)")
    parser.add_argument("--seconds", type=float, default=10.0, help="duration of one measurement (10)")
    parser.add_argument("--rounds", type=int, default=6, help="measurements of each mode (6)")
    parser.add_argument("--nodes", type=int, choices=(1, 3), default=3, help="size of the cluster (3)")
    parser.add_argument("--in-flight", type=int, default=64, help="concurrent operations (64)")
    parser.add_argument("--body-bytes", type=int, default=100, help="size of a message (100)")
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, Cluster.create(Path(folder), given.nodes) as cluster:
        cluster.start()
        cluster.wait_balanced()
        cluster.create_topic(TOPIC)
        run(cluster, Path(folder, "key"), given)


if __name__ == "__main__":
    main()
