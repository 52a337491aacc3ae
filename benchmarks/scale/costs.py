"""Measures the CPU time and the wall time that an action costs a cluster's nodes."""

import time
from collections.abc import Callable, Sequence
from typing import NamedTuple

from tests.support.nodes import Node

REPEATS = 9


class Cost(NamedTuple):
    """A figure of the table, and the wall time that goes with it, if any."""

    value: float
    wall_ms: float | None = None


def cpu_ms(nodes: Sequence[Node]) -> float:
    """Return the CPU time of running nodes, from Linux's clock for each process. `/proc` has only hundredths."""
    return sum(time.clock_gettime(~node.process.pid << 3 | 2) for node in nodes if node.is_running) * 1e3


def once(nodes: Sequence[Node], action: Callable[[], object]) -> Cost:
    """Return the cost of one call."""
    before_ms, began_s = cpu_ms(nodes), time.monotonic()
    action()
    return Cost(cpu_ms(nodes) - before_ms, (time.monotonic() - began_s) * 1e3)


def lowest(nodes: Sequence[Node], action: Callable[[], object]) -> Cost:
    """Return the lowest costs of several calls, because the nodes' background work only adds to them."""
    return Cost(*map(min, zip(*(once(nodes, action) for _ in range(REPEATS)), strict=True)))


def per_second(nodes: Sequence[Node], seconds: float) -> Cost:
    """Return the CPU time that the nodes use in a second without any calls."""
    cost = once(nodes, lambda: time.sleep(seconds))
    return Cost(cost.value / cost.wall_ms * 1e3)
