"""Runs Observe.java. As a program, it does so on a RocketMQ broker, in a network namespace that its caller has made."""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from benchmarks.rocketmq.__main__ import START_S, brokers, java, mqadmin
from tests.support.programs import program_path
from tests.support.toolchains import QUICK_JVM
from tests.support.waiting import wait_for

PROGRAM = Path(__file__).parent / "remoting" / "Observe.java"
SECONDS = 400


def observed_at(name_server: str, folder: Path) -> dict[str, dict[str, str]]:
    command = java("server", folder, *QUICK_JVM, str(PROGRAM), name_server)
    ran = subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=SECONDS, check=True)
    return json.loads(ran.stdout.splitlines()[-1])


def has_route(name_server: str, folder: Path) -> bool:
    """Return whether the name server knows the topic through which senders create theirs."""
    return "brokerDatas" in mqadmin(folder, "topicRoute", "-n", name_server, "-t", "TBW102")


@contextmanager
def real_broker(folder: Path) -> Iterator[str]:
    """Run RocketMQ in this process's own network namespace, and yield its name server."""
    subprocess.run([program_path("ip"), "link", "set", "lo", "up"], check=True)
    with brokers(folder, is_remoting=True, replicas=1) as (endpoints, _):
        # The broker can report that it has booted before the name server knows it.
        wait_for("the broker's registration", lambda: has_route(endpoints[0], folder), START_S)
        yield endpoints[0]


if __name__ == "__main__":
    with real_broker(Path(sys.argv[1])) as address:
        print(json.dumps(observed_at(address, Path(sys.argv[1]))))
