"""Measures pairs of a sender and a receiver that stay up for all rounds, so that their runtimes are warm."""

import json
import subprocess
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from typing import NamedTuple

import psycopg

from benchmarks.transfers import sender
from benchmarks.transfers.banks import Banks
from benchmarks.transfers.job import Job, Run, Shape
from benchmarks.transfers.programs import Program
from tests.support.nodes import Cluster
from tests.support.servers import Postgres

PARTS = ("sender", "receiver", "nodes", "PostgreSQL")
RATE = "transfers/s"
FIRST_SENDING_SHARE = 0.1


class RoomyPostgres(Postgres):
    """Has connections for the pools of all programs at once."""

    def command(self) -> list[str]:
        return [*super().command(), "-c", "max_connections=500"]


class Load(NamedTuple):
    """The numbers of a run's payees, which are its keys, and of its callers."""

    payees: int
    callers: int


@dataclass
class Pair:
    """A running sender with its receiver."""

    topic: str
    sender: subprocess.Popen[str]
    receiver: subprocess.Popen[str] | Program
    """A program is started for each run. An idle receiver that polls a table would take CPU time from the others."""
    sending_shares: dict[Load, float] = field(default_factory=dict)
    """The share of the latest run of each load in which the sender was sending."""


def send(process: subprocess.Popen[str], run: Run) -> list[float]:
    """Have a sender make a run, and return the seconds of each transaction."""
    print(run.line, file=process.stdin, flush=True)
    if not (reply := process.stdout.readline()):
        raise RuntimeError(f"the sender has ended: {' '.join(process.args)}")
    return json.loads(reply)


class Bench:
    """Starts the servers and the programs, and measures runs."""

    def __init__(self, stack: ExitStack, cluster: Cluster) -> None:
        self._stack = stack
        self._cluster = cluster
        self.postgres = stack.enter_context(RoomyPostgres())
        for node in cluster.nodes:
            node.spreads_queues = False
        cluster.start()
        banks = Banks(self.postgres)
        banks.reset()
        self.job = Job(banks.source, banks.target, banks.pid, Shape(), 0, 0, url=cluster.url)

    def start(self, *programs: Program) -> list[subprocess.Popen[str]]:
        """Start programs side by side. They are killed at the end."""
        return start_programs(self._stack, *programs)

    def run(self, pair: Pair, seconds: float, load: Load, others: Mapping[str, int]) -> dict[str, float]:
        """Return the rate, and the CPU milliseconds for each transfer of each part and of the `others` (process ids).

        A run ends with its last credit, after about `seconds`. So that it does, a sender that outran its receiver in
        the previous run stops early.
        """
        share = pair.sending_shares.get(load, FIRST_SENDING_SHARE)
        run = Run((pair.topic,), seconds * share, load.callers, load.payees)
        with self._receiving(pair) as receiver_pid:
            pids = {"sender": pair.sender.pid, "receiver": receiver_pid, "PostgreSQL": self.postgres.pid, **others}
            credited = self._credited()
            before = self._cpu_s(pids)
            began = time.perf_counter()
            send(pair.sender, run)
            sending_s = time.perf_counter() - began
            sender.wait_for_credits(self.job)
            taken_s = time.perf_counter() - began
            after = self._cpu_s(pids)
        pair.sending_shares[load] = sending_s / taken_s
        count = self._credited() - credited
        return {RATE: count / taken_s} | {part: 1000 * (after[part] - before[part]) / count for part in after}

    def connect(self, pair: Pair) -> None:
        """Make one transfer from each caller, which waits for both programs to start and to connect."""
        send(pair.sender, Run((pair.topic,), seconds=0))
        sender.wait_for_credits(self.job)

    @contextmanager
    def _receiving(self, pair: Pair) -> Iterator[int]:
        """Yield the id of the receiver's process."""
        if not isinstance(pair.receiver, Program):
            yield pair.receiver.pid
            return
        with ExitStack() as stack:
            (receiver,) = start_programs(stack, pair.receiver)
            self.connect(pair)
            yield receiver.pid

    def _credited(self) -> int:
        with psycopg.connect(self.job.target) as target:
            return int(target.execute("SELECT sum(balance) FROM account").fetchone()[0])

    def _cpu_s(self, pids: Mapping[str, int]) -> dict[str, float]:
        nodes = sum(node.cpu_s() for node in self._cluster.nodes)
        return {"nodes": nodes} | {part: sender.cpu_s(pid) for part, pid in pids.items()}


def start_programs(stack: ExitStack, *programs: Program) -> list[subprocess.Popen[str]]:
    """Start programs side by side, and wait for those that report their start."""
    processes = []
    for program in programs:
        pipe = subprocess.PIPE
        process = subprocess.Popen(program.command, stdin=pipe, stdout=pipe, text=True, env=program.environment)
        stack.enter_context(process)
        stack.callback(process.kill)
        if program.first_line:
            print(program.first_line, file=process.stdin, flush=True)
        processes.append(process)
    for program, process in zip(programs, processes, strict=True):
        if program.reports_start and not process.stdout.readline():
            raise RuntimeError(f"a program did not start: {' '.join(program.command)}")
    return processes
