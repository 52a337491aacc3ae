"""Transactions through RocketMQ's Java client, on TallyMQ and on RocketMQ: `python -m benchmarks.rocketmq`.

Both keep three replicas, and answer once two have the message and the leader has synced it. RocketMQ runs its gRPC
proxy inside the master broker, which saves it a hop. With `--protocol remoting` the client is that of the TCP protocol,
RocketMQ runs without the proxy, and three groups of push consumers then read what was committed.
RocketMQ listens on every interface, so the servers run in a network namespace that has only loopback.
"""

import argparse
import json
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import psutil

from tests.support.nodes import Cluster
from tests.support.ports import free_port
from tests.support.programs import program_path
from tests.support.toolchains import QUICK_JVM, compile_maven
from tests.support.waiting import wait_for

HERE = Path(__file__).parent
TOPIC, NAME_SERVER, PROXY_PORT, BROKER_PORT = "transfers", "127.0.0.1:9876", 8081, 10911
OPENED = [f"--add-opens=java.base/{each}=ALL-UNNAMED" for each in ("java.nio", "sun.nio.ch", "jdk.internal.ref")]
START_S = 600
WARM_UP_S_MAX = 1_800
STALLED = "THE WORK STALLED, so a rate may be too low. A longer --warm-up leaves the first groups more messages."
CLIENTS = {"grpc": "client", "remoting": "remoting"}
"""The project with the load of each protocol."""
REMOTING_QUEUES = 8
"""RocketMQ's default."""

Servers = tuple[list[str], list[psutil.Process]]
"""An endpoint for each of the client's three producers, and the server processes."""


def java(project: str, folder: Path, *arguments: str) -> list[str]:
    """Return the command that runs a class of a compiled project."""
    classes = f"{HERE / project}/target/classes:{HERE / project}/target/dependency/*"
    homes = (f"-Duser.home={folder}", f"-Drocketmq.home.dir={folder}")
    return [program_path("java"), "-Xmx2g", *OPENED, *homes, "-cp", classes, *arguments]


@contextmanager
def tallymq(folder: Path, is_remoting: bool) -> Iterator[Servers]:
    with Cluster.create(folder, settings={"balance_interval_ms": 1_000}) as cluster:
        endpoints = [f"127.0.0.1:{free_port()}" if is_remoting else node.client_address for node in cluster.nodes]
        if is_remoting:
            for node, endpoint in zip(cluster.nodes, endpoints, strict=True):
                node.environment = {"TALLYMQ_LISTEN_ROCKETMQ_REMOTING": endpoint}
        cluster.start()
        cluster.wait_balanced()
        cluster.create_topic(TOPIC, REMOTING_QUEUES if is_remoting else 4)
        yield endpoints, cluster.processes()


@contextmanager
def rocketmq(folder: Path, is_remoting: bool) -> Iterator[Servers]:
    with brokers(folder, is_remoting, 3) as servers:
        wait_for("RocketMQ to create the topic", lambda: create_topic(folder), START_S)
        yield servers


@contextmanager
def brokers(folder: Path, is_remoting: bool, replicas: int) -> Iterator[Servers]:
    (folder / "conf").mkdir(parents=True)
    proxy = {"rocketMQClusterName": "bench", "namesrvAddr": NAME_SERVER, "grpcServerPort": PROXY_PORT}
    (folder / "conf" / "rmq-proxy.json").write_text(json.dumps(proxy))
    files = [broker_file(folder, number, replicas) for number in range(replicas)]
    programs = [
        (9876, "org.apache.rocketmq.namesrv.NamesrvStartup"),
        *[
            (BROKER_PORT + 10 * number, "org.apache.rocketmq.broker.BrokerStartup", "-c", file)
            for number, file in enumerate(files)
        ],
    ]
    if not is_remoting:
        programs[1] = (PROXY_PORT, "org.apache.rocketmq.proxy.ProxyStartup", "-pm", "local", "-bc", files[0])
    with ExitStack() as stack, (folder / "output.txt").open("w+") as output:
        processes = []
        for port, *arguments in programs:
            process = subprocess.Popen(java("server", folder, *arguments), stdout=output, stderr=output)
            stack.callback(process.wait)
            stack.callback(process.kill)
            wait_for(f"port {port}", lambda: is_listening(port) or process.poll() is not None, START_S)  # noqa: B023 - called at once
            assert process.poll() is None, (folder / "output.txt").read_text()[-4_000:]
            processes.append(psutil.Process(process.pid))
        yield [NAME_SERVER if is_remoting else f"127.0.0.1:{PROXY_PORT}"] * 3, processes


def mqadmin(folder: Path, *arguments: str) -> str:
    """Return what `mqadmin` prints. Its exit code does not say whether the command has succeeded."""
    command = java("server", folder, *QUICK_JVM, "org.apache.rocketmq.tools.command.MQAdminStartup", *arguments)
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=START_S, check=True).stdout


def create_topic(folder: Path) -> bool:
    """Return whether the topic was created."""
    create = ["updateTopic", "-n", NAME_SERVER, "-c", "bench", "-t", TOPIC, "-a", "+message.type=TRANSACTION"]
    return "success" in mqadmin(folder, *create)


def broker_file(folder: Path, number: int, replicas: int) -> str:
    """Write the settings of the master, which is number 0, or of a slave, and return the file's path."""
    settings = {
        "brokerClusterName": "bench",
        "brokerName": "broker",
        "brokerId": number,
        "brokerRole": "SLAVE" if number else "SYNC_MASTER",
        "flushDiskType": "SYNC_FLUSH",
        "totalReplicas": replicas,
        "inSyncReplicas": replicas // 2 + 1,
        "namesrvAddr": NAME_SERVER,
        "brokerIP1": "127.0.0.1",
        "brokerIP2": "127.0.0.1",
        "listenPort": BROKER_PORT + 10 * number,
        "haListenPort": BROKER_PORT + 10 * number + 1,
        "storePathRootDir": folder / f"store-{number}",
        "mappedFileSizeCommitLog": 256 << 20,
        "diskMaxUsedSpaceRatio": 95,
        # By default it sheds load once a request has queued for 200 ms.
        "brokerFastFailureEnable": "false",
    }
    file = folder / "conf" / f"broker-{number}.properties"
    file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    return str(file)


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def cpu_s(processes: Sequence[psutil.Process]) -> float:
    return sum(sum(each.cpu_times()[:2]) for each in processes)


def measure(name: str, servers: Servers, folder: Path, given: argparse.Namespace) -> dict[str, float]:
    """Return the median rate of each workload, by its unit."""
    endpoints, processes = servers
    load = ("Load", TOPIC, str(given.in_flight), str(given.body_bytes), *endpoints)
    command = java(CLIENTS[given.protocol], folder, *load)
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:

        def sample(request: str = "") -> tuple[float, ...]:
            print(request, file=client.stdin, flush=True)
            counts = next(line for line in client.stdout if line.startswith("counts")).split()[1:]
            return time.monotonic(), *map(int, counts), cpu_s(processes), cpu_s([psutil.Process(client.pid)])

        rates = {"transactions/s": median_rate(name, "transactions/s", sample, given.warm_up, given)}
        if given.protocol == "remoting":
            sample("consume")
            # The repeats should end within the first groups' pass, because RocketMQ stalls before the next groups'.
            rates["messages consumed/s"] = median_rate(name, "messages consumed/s", sample, given.warm_up // 8, given)
    return rates


def median_rate(
    name: str, unit: str, sample: Callable[[], tuple[float, ...]], warm_up: int, given: argparse.Namespace
) -> float:
    """Wait for the warm-up, print the figures of each repeat, and return the median rate."""
    wait_for("the warm-up", lambda: sample()[1] >= warm_up, WARM_UP_S_MAX, pause_s=1)
    rates = []
    for _ in range(given.repeats):
        before = sample()
        time.sleep(given.seconds)
        seconds, done, failed, server_s, client_s = (new - old for new, old in zip(sample(), before, strict=True))
        rates.append(done / seconds)
        each_us = 1e6 / max(done, 1)
        print(
            f"{name}: {rates[-1]:,.0f} {unit}, {failed} failed; CPU for each: servers "
            f"{server_s * each_us:,.0f} us, client {client_s * each_us:,.0f} us; "
            f"{(server_s + client_s) / seconds:.2f} cores in all",
            flush=True,
        )
    count = sample()[1]
    time.sleep(1)
    if sample()[1] == count:
        print(f"{name}: {STALLED}", flush=True)
    return statistics.median(rates)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--protocol", choices=CLIENTS, default="grpc", help="which of the two Java clients (grpc)")
    parser.add_argument("--only", choices=("tallymq", "rocketmq"), help="measure one of them")
    parser.add_argument("--in-flight", type=int, default=256, help="concurrent transactions (256)")
    parser.add_argument("--body-bytes", type=int, default=1_024, help="size of a message (1,024)")
    parser.add_argument("--warm-up", type=int, default=150_000, help="messages while the JVMs compile (150,000)")
    parser.add_argument("--seconds", type=float, default=10.0, help="duration of one repeat (10)")
    parser.add_argument("--repeats", type=int, default=3, help="measurements of each (3)")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    given = parser.parse_args()
    if not given.isolated:
        compile_maven(HERE / CLIENTS[given.protocol])
        if given.only != "tallymq":
            compile_maven(HERE / "server")
        again = [sys.executable, "-m", "benchmarks.rocketmq", "--isolated", *sys.argv[1:]]
        return subprocess.run(["unshare", "--map-root-user", "--net", *again], check=False).returncode
    subprocess.run([program_path("ip"), "link", "set", "lo", "up"], check=True)
    rates, is_remoting = {}, given.protocol == "remoting"
    for name, running in (("tallymq", tallymq), ("rocketmq", rocketmq)):
        if given.only in (None, name):
            with tempfile.TemporaryDirectory() as folder, running(Path(folder, name), is_remoting) as servers:
                rates[name] = measure(name, servers, Path(folder), given)
    if len(rates) == 2:
        for unit, rate in rates["tallymq"].items():
            ratio = rate / rates["rocketmq"][unit]
            print(f"{unit}: TallyMQ's median is {ratio:.2f} times RocketMQ's (target: at least 1)")
    return 0


if __name__ == "__main__":
    sys.exit(main())
