"""Runs Observe.java. As a program, it does so on a RocketMQ broker, in a network namespace that its caller has made."""

import json
import subprocess
import sys
from pathlib import Path

from benchmarks.rocketmq.__main__ import java, rocketmq
from tests.support.programs import program_path
from tests.support.toolchains import QUICK_JVM

PROGRAM = Path(__file__).parent / "remoting" / "Observe.java"
SECONDS = 400


def observed_at(name_server: str, folder: Path) -> dict[str, dict[str, str]]:
    command = java("server", folder, *QUICK_JVM, str(PROGRAM), name_server)
    ran = subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=SECONDS, check=True)
    return json.loads(ran.stdout.splitlines()[-1])


if __name__ == "__main__":
    subprocess.run([program_path("ip"), "link", "set", "lo", "up"], check=True)
    with rocketmq(Path(sys.argv[1]), is_remoting=True, replicas=1) as (endpoints, _):
        print(json.dumps(observed_at(endpoints[0], Path(sys.argv[1]))))
