"""Replaces what the service takes from its machine: clocks, randomness, memory use and a mirror's connection."""

import random
import secrets
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from types import ModuleType, SimpleNamespace
from typing import TYPE_CHECKING
from unittest.mock import patch

from tallymq.service.controllers import tombstones
from tallymq.service.core.shares import memory
from tallymq.service.features import FEATURES
from tallymq.service.features.mirrors import node as mirrors

if TYPE_CHECKING:
    from tests.simulator.swarm.world import Swarm

TOMBSTONES_KEPT_MS = 2_500
"""Short enough for a run. As in the product, it is longer than the cuts of a backup are apart."""

_REAL = (time, time.monotonic, time.thread_time, secrets, secrets.randbits, random.Random)


@cache
def _uses() -> list[tuple[ModuleType, str]]:
    """Return each module of the service that imports a clock or a source of randomness, with the name."""
    for feature in FEATURES:
        feature.load("node")
    modules = [each for name, each in sys.modules.items() if name.startswith(("tallymq.service.", "tallymq.proto."))]
    return [(each, name) for each in modules for name, value in vars(each).items() if any(value is it for it in _REAL)]


@contextmanager
def simulated(world: Swarm) -> Iterator[None]:
    """Within the block, the service sees only the world."""
    chance = world.random("environment")
    clocks = {
        "monotonic": lambda: 1_000 + world.now_us / 1e6,
        "monotonic_ns": lambda: world.now_us * 1_000,
        "time": lambda: world.now_ms / 1e3,
        "time_ns": lambda: world.now_ms * 1_000_000,
        "thread_time": lambda: 0.0,
        "process_time": lambda: 0.0,
    }
    stand_ins = clocks | {
        "time": SimpleNamespace(**clocks),
        "Random": lambda: random.Random(chance.random()),
        "randbits": chance.getrandbits,
        "secrets": SimpleNamespace(
            randbits=chance.getrandbits, token_bytes=chance.randbytes, token_hex=lambda n: chance.randbytes(n).hex()
        ),
    }
    with ExitStack() as patches:
        for module, name in _uses():
            patches.enter_context(patch.object(module, name, stand_ins[name]))
        patches.enter_context(patch.object(tombstones, "KEPT_MS", TOMBSTONES_KEPT_MS))
        patches.enter_context(patch.object(memory, "used_bytes", lambda: 0))
        patches.enter_context(patch.object(mirrors, "GrpcLink", lambda *_: world.source))
        yield
