"""One round of the chaos run with everything on: all workloads under faults, and a backup."""

import json
import logging
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import asdict

from tests.cluster.backup import Backup
from tests.cluster.deployment import Deployment, deployed
from tests.cluster.recovery import Fault, measured
from tests.cluster.schedule import Options, Schedule, say, write_results
from tests.support.nodes import CREDENTIAL
from tests.support.waiting import wait_for
from tests.workloads.bodies import now_us
from tests.workloads.product.bank import Bank
from tests.workloads.product.http_api import Http
from tests.workloads.product.ledger import Ledger, Outcome, check_kept
from tests.workloads.product.mirror import Mirror
from tests.workloads.product.mqtt import Mqtt
from tests.workloads.product.ordered import Ordered
from tests.workloads.product.rocketmq_grpc import RocketMqGrpc
from tests.workloads.product.rocketmq_remoting import RocketMqRemoting
from tests.workloads.product.webhook import Webhook
from tests.workloads.product.workload import POLL_S, SETTLE_S, Workload

WORKLOADS = (RocketMqRemoting, RocketMqGrpc, Bank, Ordered, Http, Mqtt, Webhook, Mirror)
COLUMNS = ("acknowledged", "refused", "unknown", "stored", "delivered", "ack. in faults", "del. in faults")


def has_resumed(ledger: Ledger, since_us: int) -> bool:
    """Return whether a message that was sent after this time has been both acknowledged and delivered."""
    sent = {send.body for send in ledger.having(Outcome.ACKNOWLEDGED) if send.began_us > since_us}
    return any(each.body in sent for each in reversed(ledger.deliveries))


def progress(ledgers: Sequence[Ledger], faults: Sequence[Fault]) -> tuple[int, int]:
    """Count the acknowledgements and the deliveries that came while a fault lasted."""

    def count(times_us: Iterator[int]) -> int:
        return sum(any(fault.began_us < at < fault.healed_us for fault in faults) for at in times_us)

    return (
        count(send.ended_us for ledger in ledgers for send in ledger.having(Outcome.ACKNOWLEDGED)),
        count(each.at_us for ledger in ledgers for each in ledger.deliveries),
    )


def check_progress(name: str, ledgers: Sequence[Ledger], faults: Sequence[Fault]) -> list[str]:
    """A workload must have sent and received during the faults, unless none of them left a majority."""
    is_idle = any(fault.keeps_majority for fault in faults) and not all(progress(ledgers, faults))
    return [f"{name}: no progress during the faults"] if is_idle else []


def check_log(name: str, text: bytes) -> list[str]:
    """A server must handle every fault without an unexpected exception, and must log no credential."""
    found = [f"logged {line[:300]!r}" for line in text.splitlines() if b'"exception": ' in line or b"Traceback" in line]
    return [f"{name}: {line}" for line in (["logged a credential"] if CREDENTIAL.search(text) else found)]


class ProductRound:
    """One deployment and its faults."""

    def __init__(self, options: Options) -> None:
        self._options = options
        self._schedule = Schedule(options)
        self._workloads: list[Workload] = []

    def run(self) -> bool:
        """Run the round and return whether it found no violation."""
        options = self._options
        line = "%(asctime)s %(name)s %(message)s"
        logging.basicConfig(filename=options.out / "clients.txt", level=logging.INFO, format=line)
        with deployed(options.out, options.nodes, options.control, self._schedule.needs_clocks) as deployment:
            # The databases' folders then disappear with the round's mount namespace, however it ends.
            tempfile.tempdir = "/run"
            backup = Backup(deployment)
            try:
                with ExitStack() as resources:
                    self._disturb(deployment, backup, resources)
                    # Clients may never come to rest after a loss, so look for one first.
                    lost = self._lost() if options.control else []
                    found = lost or self._settle_and_check(deployment, backup)
            finally:
                self._write_histories()
            deployment.field.kill_all()
            if not lost:
                found += backup.check(self._workloads)
        for log in sorted((options.out / "cluster").rglob("log.txt")):
            found += check_log(str(log.relative_to(options.out)), log.read_bytes())
        spans = {
            ledger.topic: [(send.ended_us, send.began_us) for send in ledger.having(Outcome.ACKNOWLEDGED)]
            for workload in self._workloads
            for ledger in workload.ledgers
        }
        self._print_table()
        faults = self._schedule.faults
        for topic, written in spans.items():
            gaps = "".join(f"{fault.silence_s:5.1f}" for fault in measured(faults, [written]))
            say(f"{topic:26} gap in each fault, s: {gaps}")
        write_results(options.out, [*found, f"{len(found)} violations"], measured(faults, spans.values()))
        return not found

    def _disturb(self, deployment: Deployment, backup: Backup, resources: ExitStack) -> None:
        self._workloads = [kind(deployment, resources, self._options.rate / len(WORKLOADS)) for kind in WORKLOADS]
        for workload in self._workloads:
            workload.start()
        say("all workloads have started")
        self._wait_for_load()
        if self._options.control:
            deployment.field.keep_what_is_there()
        halfway = time.monotonic() + self._options.minutes * 30
        self._schedule.run(deployment.field, self._wait_for_load, lambda: time.monotonic() > halfway and backup.start())
        backup.start()
        deployment.field.wait_whole()

    def _lost(self) -> list[str]:
        until_us = now_us()
        topics = [(ledger, each.read(ledger)) for each in self._workloads for ledger in each.ledgers]
        return [line for ledger, stored in topics for line in check_kept(ledger, until_us, stored)]

    def _settle_and_check(self, deployment: Deployment, backup: Backup) -> list[str]:
        self._wait_for_load()
        backup.wait()
        resting = time.monotonic()
        for workload in self._workloads:
            workload.senders.stopping.set()
        for workload in self._workloads:
            workload.stop()
        for site in (deployment.site, deployment.second_site):
            wait_for("every transaction to be decided", site.is_at_rest, SETTLE_S, POLL_S)
        for workload in self._workloads:
            workload.settle()
        say(f"at rest after {time.monotonic() - resting:.0f} s")
        faults = self._schedule.faults
        return [
            line for each in self._workloads for line in each.check() + check_progress(each.name, each.ledgers, faults)
        ]

    def _wait_for_load(self) -> float:
        """Wait until a new message has gone through every topic, and return the rate. Raises TimeoutError."""
        since_us = now_us()
        waiting = ledgers = [ledger for workload in self._workloads for ledger in workload.ledgers]

        def look() -> bool:
            nonlocal waiting
            for workload in self._workloads:
                workload.expect_running()
            waiting = [ledger for ledger in waiting if not has_resumed(ledger, since_us)]
            return not waiting

        try:
            wait_for("every workload to resume", look, SETTLE_S, POLL_S / 2)
        except TimeoutError as error:
            error.add_note(f"Nothing went through {', '.join(ledger.topic for ledger in waiting)}.")
            raise
        sent = sum(send.ended_us > since_us for ledger in ledgers for send in ledger.sends)
        return sent * 1e6 / (now_us() - since_us)

    def _write_histories(self) -> None:
        with (self._options.out / "history.jsonl").open("w", encoding="utf-8") as file:
            for workload in self._workloads:
                file.writelines(json.dumps(asdict(ledger)) + "\n" for ledger in workload.ledgers)

    def _print_table(self) -> None:
        say(f"{'':18}" + "".join(f"{column:>16}" for column in COLUMNS))
        for workload in self._workloads:
            ledgers = workload.ledgers
            figures = [
                *(sum(len(each.having(outcome)) for each in ledgers) for outcome in Outcome),
                sum(len(each.stored) for each in ledgers),
                sum(len(each.deliveries) for each in ledgers),
                *progress(ledgers, self._schedule.faults),
            ]
            say(f"{workload.name:18}" + "".join(f"{figure:16}" for figure in figures) + f"  {workload.remark}".rstrip())
