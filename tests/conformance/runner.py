"""Plays the scenarios against a client's program, and gives the verdicts."""

import time
import traceback
from collections import deque
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from types import ModuleType
from typing import Literal

from tests.conformance import independent, receiving, relay_mode, second_copies, sending
from tests.conformance.broker import Broker, ProxiedNode, proxied_node
from tests.conformance.database import DIALECTS, Database
from tests.conformance.faults import Link
from tests.conformance.network import forwarders, silent_nodes, silent_workers, thin_links
from tests.conformance.production import (
    attempts,
    copies,
    credentials,
    databases,
    flushes,
    handlers,
    lost_nodes,
    lost_workers,
    mistakes,
    outages,
    partitions,
    payloads,
    progress,
    rejections,
    renames,
    runs,
    sagas,
    stops,
    traces,
)
from tests.conformance.program import Program, ProgramError
from tests.conformance.rig import Rig, Scenario
from tests.support.tcp_proxy import TcpProxy


def _scenarios_in(*modules: ModuleType) -> list[Scenario]:
    return [each for module in modules for each in vars(module).values() if isinstance(each, Scenario)]


RULES = "clients/writing-a-client.md"
PRODUCTION_RULES = "docs/libraries.md"
SCENARIOS = _scenarios_in(sending, receiving, second_copies)
PRODUCTION_SCENARIOS = _scenarios_in(
    lost_workers, lost_nodes, databases, outages, credentials, rejections, stops, handlers, runs, progress, sagas,
    attempts, traces, payloads, renames, flushes, mistakes, partitions, copies,
)  # fmt: skip
INDEPENDENT_SCENARIOS = _scenarios_in(independent)
NETWORK_SCENARIOS = _scenarios_in(silent_workers, forwarders, silent_nodes, thin_links)
LEVELS = {
    "core": SCENARIOS,
    "production": PRODUCTION_SCENARIOS,
    "independent": INDEPENDENT_SCENARIOS,
    "relay": relay_mode.SCENARIOS,
    "network": NETWORK_SCENARIOS,
}
SNAPSHOT_SCENARIOS = [each for each in SCENARIOS if each.rule in {"snapshots", "stale-deliveries"}]
"""Those for which a client needs other steps on MySQL."""
LANES = 3
"""How many scenarios run at once, since they mostly wait. The scenarios of a lane share a node and a process."""


@dataclass(frozen=True)
class Verdict:
    scenario: Scenario
    result: Literal["passed", "skipped", "FAILED"]
    log: Path
    reason: str = ""

    def __str__(self) -> str:
        lines = [f"{self.result:7} {self.scenario.name}", self.reason]
        if self.result == "FAILED":
            rules = {each.rule for each in PRODUCTION_SCENARIOS + NETWORK_SCENARIOS} | {relay_mode.RULE}
            page = PRODUCTION_RULES if self.scenario.rule in rules else RULES
            lines += [f"rule: {page}#{self.scenario.rule}", f"log: {self.log}"]
        return "\n        ".join(filter(None, lines))


def assert_conforms(
    command: Sequence[str], folder: Path, database: str = "postgresql", scenarios: Sequence[Scenario] = SCENARIOS
) -> None:
    """Fail a test unless the program passes every scenario for which it has the features."""
    failures = [verdict for verdict in run(command, folder, database, scenarios) if verdict.result == "FAILED"]
    assert not failures, report(failures)


def report(verdicts: Sequence[Verdict]) -> str:
    """Return the verdicts, each with the end of its log."""
    return "\n".join(f"{each}\n{each.log.read_text('utf-8')[-4_000:]}" for each in verdicts)


def run(
    command: Sequence[str], folder: Path, database: str = "postgresql", scenarios: Sequence[Scenario] = SCENARIOS
) -> list[Verdict]:
    """Print and return the verdicts, and leave the logs in `folder`. Raises ProgramError if there is no `hello`."""
    dialect = DIALECTS[database]
    scenarios = [each for each in scenarios if each.database in {"", database}]
    waiting = deque(enumerate(scenarios))
    verdicts = []

    def run_lane() -> None:
        program = Program(command, folder / "launch.log")
        with ExitStack() as stack:
            stack.callback(program.kill)
            program.launch()
            node = stack.enter_context(proxied_node())
            for number, scenario in _taken_from(waiting):
                program.log = folder / f"{scenario.name}.log"
                began = time.monotonic()
                with Database(dialect, server, f"bank{number}") as own, _rig(program, node, own) as rig:
                    verdict = _play(scenario, rig)
                verdicts.append(verdict)
                print(f"{time.monotonic() - began:3.0f} s {verdict}", flush=True)

    with dialect.server() as server, ThreadPoolExecutor(LANES) as threads:
        try:
            for lane in [threads.submit(run_lane) for _ in scenarios[:LANES]]:
                lane.result()
        finally:
            waiting.clear()
    return verdicts


def _taken_from(waiting: deque[tuple[int, Scenario]]) -> Iterator[tuple[int, Scenario]]:
    with suppress(IndexError):
        while True:
            yield waiting.popleft()


@contextmanager
def _rig(program: Program, node: ProxiedNode, database: Database) -> Iterator[Rig]:
    with TcpProxy(f"127.0.0.1:{database.server.port}") as proxy:
        rig = Rig(program, Broker(node.tally, node.stub, database.name), database, Link(node.proxy), Link(proxy))
        try:
            yield rig
        finally:
            rig.broker_link.heal()
            rig.database_link.heal()


def _play(scenario: Scenario, rig: Rig) -> Verdict:
    program = rig.program
    if scenario.feature in program.lacks:
        return Verdict(scenario, "skipped", program.log, f"the client lacks `{scenario.feature}`")
    try:
        measurement = scenario.play(rig)
        if rig.is_serving:
            rig.stop()
    except Exception as error:  # noqa: BLE001 - a faulty client can also break the runner's own calls
        program.kill()
        with program.log.open("a", encoding="utf-8") as log:
            traceback.print_exc(file=log)
        is_expected = isinstance(error, AssertionError | TimeoutError | ProgramError)
        return Verdict(scenario, "FAILED", program.log, str(error) if is_expected else repr(error))
    return Verdict(scenario, "passed", program.log, measurement or "")
