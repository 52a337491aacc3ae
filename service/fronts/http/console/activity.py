"""Collects the history and the flows of all nodes, and adds them up for the cluster."""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from weakref import WeakKeyDictionary

from tallymq._shared.cluster.survey import Survey
from tallymq.service.core.admin.cluster.monitoring import INTERVAL_MS, SAMPLES_MAX, Flows, MonitoringAdmin, Sample
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Refused
from tallymq.service.fronts.http.console.formats import now_ms
from tallymq.service.fronts.http.console.survey import ANSWER_S_MAX
from tallymq.service.fronts.http.console.visit import Visit
from tallymq.service.observability.traffic import Pair

History = dict[str, dict[int, Sample]]
"""Each node's samples by slot. A slot is a Unix time divided by `INTERVAL_MS`."""

EARLY_MS = INTERVAL_MS // 10
"""A timer may fire a little early, but much later."""

_fetched = WeakKeyDictionary[Core, History]()
"""What this server has fetched. A refresh asks only for newer samples, and a node's restart does not erase these."""


@dataclass
class Rates:
    """The cluster's messages per second, and its dead letters, by group and topic."""

    stored: defaultdict[Pair, float] = field(default_factory=lambda: defaultdict(float))
    acknowledged: defaultdict[Pair, float] = field(default_factory=lambda: defaultdict(float))
    failed: defaultdict[Pair, float] = field(default_factory=lambda: defaultdict(float))
    dead_letters: Counter[Pair] = field(default_factory=Counter)
    missing: list[str] = field(default_factory=list)
    """The nodes that did not report."""
    is_partial: bool = False
    """Whether a node has yet to count some dead letters."""

    def add(self, flows: Flows) -> None:
        """Add one node's flows."""
        self.is_partial |= flows.is_partial
        for produced in flows.producers:
            self.stored[produced.group, produced.topic] += produced.stored_per_minute / 60
        for consumed in flows.consumers:
            pair = consumed.group, consumed.topic
            self.acknowledged[pair] += consumed.acknowledged_per_minute / 60
            self.failed[pair] += consumed.failed_per_minute / 60
            self.dead_letters[pair] += consumed.dead_letters


async def get_rates(visit: Visit, nodes: Survey) -> Rates:
    """Return the sum of the responding nodes' flows."""
    at = visit.core.forwarding.at
    answers = await _ask_each(nodes, lambda node: at(node)(MonitoringAdmin.get_flows, visit.principal))
    rates = Rates(missing=[each.node for each in nodes.answers if each.node not in answers])
    for flows in answers.values():
        rates.add(flows)
    return rates


async def get_history(visit: Visit, nodes: Survey) -> History:
    """Return the last hour of each member. `nodes` shows that the caller may describe the cluster."""
    known, newest = _fetched.get(visit.core, {}), now_ms() // INTERVAL_MS

    async def ask(node: str) -> list[Sample]:
        limit = min(max(newest - max(known.get(node, ()), default=0) + 1, 1), SAMPLES_MAX)
        return (await visit.core.forwarding.at(node)(MonitoringAdmin.get_history, visit.principal, limit)).samples

    fresh, history = await _ask_each(nodes, ask), {}
    for node in nodes.addresses:
        samples = by_slot(fresh.get(node, ())) | known.get(node, {})
        history[node] = {slot: each for slot, each in samples.items() if abs(newest - slot) <= SAMPLES_MAX}
    _fetched[visit.core] = history
    return history


def by_slot(samples: Sequence[Sample]) -> dict[int, Sample]:
    """Return the sample of each slot. That of a node that was stalled covers several."""
    found = {}
    for sample in reversed(samples):
        last, count = (sample.time_ms + EARLY_MS) // INTERVAL_MS, round(sample.interval_ms / INTERVAL_MS)
        found.update(dict.fromkeys(range(last - min(max(count, 1), SAMPLES_MAX) + 1, last + 1), sample))
    return found


async def _ask_each[Answer](nodes: Survey, ask: Callable[[str], Awaitable[Answer]]) -> Mapping[str, Answer]:
    """Return the answers by node, without those that fail."""
    answers = {}

    async def try_one(node: str) -> None:
        with suppress(Refused, TimeoutError):
            async with asyncio.timeout(ANSWER_S_MAX):
                answers[node] = await ask(node)

    await asyncio.gather(*(try_one(each.node) for each in nodes.responding))
    return answers
