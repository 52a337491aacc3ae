"""A simulated machine's clocks and disk identity."""

from typing import TYPE_CHECKING

from tallymq.raftlog.membership import DIRECTORY_BYTES

if TYPE_CHECKING:
    from tests.simulator.world import World

EPOCH_MS = 1_800_000_000_000
"""Unix time at which every world begins."""


class Machine:
    """A machine. `disk_life` counts how often its disk was replaced."""

    def __init__(self, world: World, name: str) -> None:
        self.world = world
        self.name = name
        self.disk_life = 0
        self.wall_ahead_ms = 0
        self.rate = 1.0
        self._clock = (0, 0)

    @property
    def directory(self) -> bytes:
        """Return the id of the data directory on the present disk."""
        return f"{self.name} {self.disk_life}".encode().ljust(DIRECTORY_BYTES)

    @property
    def is_bootstrap_member(self) -> bool:
        """Whether the machine still has the disk with which it bootstrapped the cluster."""
        return self.disk_life == 0 and self.name in self.world.bootstrap_members

    def local_us(self) -> int:
        """Return this machine's monotonic clock."""
        world_us, local_us = self._clock
        return local_us + int((self.world.now_us - world_us) * self.rate)

    def now_ms(self) -> int:
        return self.local_us() // 1000

    def wall_ms(self) -> int:
        return EPOCH_MS + self.local_us() // 1000 + self.wall_ahead_ms

    def set_rate(self, rate: float) -> None:
        """Let the clock go faster or slower from now on."""
        self._clock = (self.world.now_us, self.local_us())
        self.rate = rate
