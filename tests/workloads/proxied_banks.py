"""The two banks reach the cluster only through HAProxy and two gateways, which are killed too.

The PostgreSQL bank uses the simple API and the MariaDB bank the SDK, so each receives what the other API sent.
"""

import random
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from tests.support.gateways import running_gateways
from tests.support.haproxy import Proxy, round_robin
from tests.support.nodes import Node
from tests.workloads.between_banks import BetweenBanks, between_banks
from tests.workloads.two_banks import Bank, Outcome, Run, drive

GATEWAYS = ("gateway-1", "gateway-2", "both gateways")


class ProxiedRun(Run):
    """A run whose programs know only the proxy's address."""

    def __init__(self, place: BetweenBanks, gateways: Sequence[Node], proxy: Proxy, mode: str) -> None:
        super().__init__(place)
        self._gateways = gateways
        first, second = (bank.books for bank in self.banks)
        url = f"tally://{proxy.address}"
        self.banks = Bank(first, url, place.log, "simple"), Bank(second, url, place.log, mode=mode)
        # Otherwise the SDK would go to the nodes, which it can reach here.
        for program in (self.banks[1].teller, self.banks[1].clerk):
            program.environment["TALLYMQ_FORWARDING"] = "always"

    def kill(self, part: str, chooser: random.Random) -> None:
        """Kill a component with SIGKILL and restart it."""
        if part not in GATEWAYS:
            super().kill(part, chooser)
            return
        self.kills[part] += 1
        self.last_fault = time.monotonic()
        killed = [gateway for gateway in self._gateways if part in {gateway.name, "both gateways"}]
        for step in (Node.kill, Node.start, Node.wait_ready):
            for gateway in killed:
                step(gateway)


def run(
    folder: Path, transfers: int, parts: Sequence[str], seed: int, settle_s: float, mode: str
) -> tuple[Outcome, Counter[tuple[str, str]]]:
    """Kill the parts in random order; the SDK's bank runs in `mode`. Return the outcome and the proxy's calls."""
    chooser = random.Random(seed)
    with (
        between_banks(folder) as place,
        running_gateways(place.cluster, 2) as gateways,
        round_robin(folder, gateways) as proxy,
    ):
        banks = ProxiedRun(place, gateways, proxy, mode)
        return drive(banks, transfers, chooser.sample(parts, len(parts)), chooser, settle_s), proxy.calls()
