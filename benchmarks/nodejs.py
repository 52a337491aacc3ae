"""`python -m benchmarks.nodejs`: transfers between two databases from 16 callers, in alternating rounds.

It compares Python's half messages with the Node.js package on `pg`, on three nodes. A run ends when its last transfer
has been credited. Python's sender runs in this process, so its memory includes the benchmark's own modules.
"""

import tempfile
from contextlib import ExitStack
from pathlib import Path

import psutil

from benchmarks.transfers.job import ACCOUNTS
from benchmarks.transfers.pairs import Bench, Client, parse_options, report
from tests.support import nodejs
from tests.support.nodes import Cluster

TOPIC = "node"


def start_package(bench: Bench, nodes: str) -> Client:
    """Start a sender and a receiver that use the package."""
    callers = bench.job.shape.callers
    sender, receiver = (
        bench.start([*nodejs.program("load"), role, nodes, TOPIC, database, str(callers + 2)])
        for role, database in (("send", bench.job.source), ("receive", bench.job.target))
    )
    if not (sender.stdout.readline() and receiver.stdout.readline()):
        raise RuntimeError("the Node.js programs did not start")

    def send(seconds: float) -> None:
        print(seconds, callers, ACCOUNTS, file=sender.stdin, flush=True)
        if not sender.stdout.readline():
            raise RuntimeError("the Node.js sender has ended")

    return Client(send, sender.pid, receiver.pid)


def main() -> None:
    given = parse_options(__doc__, warm_up_s=10)
    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster.create(Path(stack.enter_context(tempfile.TemporaryDirectory()))))
        bench = Bench(stack, cluster, [TOPIC], spread=given.spread)
        clients = {"Python": bench.python(), "Node.js": start_package(bench, cluster.addresses)}
        for client in clients.values():
            bench.run(client, given.warm_up)
        for client in [*clients.values()] * given.rounds:
            client.runs.append(bench.run(client, given.seconds))
        report(clients)
        for name, client in clients.items():
            pids = (client.sender_pid, client.receiver_pid)
            sender, receiver = (psutil.Process(pid).memory_info().rss for pid in pids)
            print(f"{name}: the sender has {sender / 1e6:.0f} MB resident, and the receiver {receiver / 1e6:.0f} MB")


if __name__ == "__main__":
    main()
