"""Fault injectors (nemeses), one class per fault: `start` injects it and `heal` ends it.

During a fault with `keeps_majority`, a majority stays connected, so writes must resume after at most one election. One
thread may start and heal a nemesis repeatedly.
"""

import signal
import threading
from abc import ABC, abstractmethod
from random import Random
from typing import ClassVar

from tests.cluster.field import Field

HOUR_S = 3_600
LOSS_PERCENT = 30
SLOW_LINK = "1mbit"
SLOW_SYNC_S = 0.2


class Nemesis(ABC):
    """One kind of fault."""

    name: ClassVar[str]
    keeps_majority: ClassVar[bool] = True
    needs_clocks: ClassVar[bool] = False
    demands_progress: ClassVar[bool] = False

    def __init__(self, field: Field, chooser: Random) -> None:
        self.field = field
        self.chooser = chooser
        self.victims: list[str] = []

    @abstractmethod
    def start(self) -> str:
        """Inject the fault and return a description of it."""

    def hold(self, seconds: float) -> None:
        """Let the fault last for at least so long."""
        threading.Event().wait(seconds)

    @abstractmethod
    def heal(self) -> None:
        """End the fault. The cluster may need time to recover."""

    def pick(self, count: int = 1) -> list[str]:
        """Choose the victims, forcing a leader among them half of the time."""
        names = self.chooser.sample(self.field.names, count)
        leaders = sorted({leader for leader in self.field.cluster.leaders().values() if leader})
        if leaders and self.chooser.random() < 0.5:
            leader = self.chooser.choice(leaders)
            names = [leader, *[name for name in names if name != leader]][:count]
        self.victims = names
        return names

    @property
    def minority(self) -> int:
        """The largest number of nodes whose loss leaves a majority."""
        return (len(self.field.names) - 1) // 2

    def signal(self, number: int) -> None:
        """Sends a signal to the victims."""
        for name in self.victims:
            process = self.field.cluster.node(name).process
            assert process is not None
            process.send_signal(number)


class Kill(Nemesis):
    """Kills a minority of the nodes with SIGKILL."""

    name = "kill"

    def start(self) -> str:
        """Kill the victims."""
        for name in self.pick(self.chooser.randint(1, self.minority)):
            self.field.cluster.node(name).kill()
        return ", ".join(self.victims)

    def heal(self) -> None:
        """Restart the victims."""
        for name in self.victims:
            self.field.cluster.node(name).start()


class KillAll(Kill):
    """Kills all nodes at once with SIGKILL."""

    name = "kill-all"
    keeps_majority = False

    def start(self) -> str:
        """Signal all nodes before waiting for any."""
        self.victims = list(self.field.names)
        self.signal(signal.SIGKILL)
        for name in self.victims:
            self.field.cluster.node(name).kill()
        return "all"


class Pause(Nemesis):
    """Suspends a minority of the nodes, and later resumes them."""

    name = "pause"

    def start(self) -> str:
        """Send SIGSTOP to the victims."""
        self.pick(self.chooser.randint(1, self.minority))
        self.signal(signal.SIGSTOP)
        return ", ".join(self.victims)

    def heal(self) -> None:
        """Send SIGCONT to the victims."""
        self.signal(signal.SIGCONT)


class PowerCut(Nemesis):
    """Cuts one node's power, losing its unsynced data."""

    name = "power"

    def start(self) -> str:
        """Cut the victim's power."""
        self.field.cut_power(self.pick())
        return ", ".join(self.victims)

    def heal(self) -> None:
        """Restore the power and restart the victims."""
        self.field.power_up(self.victims)


class PowerCutAll(PowerCut):
    """Cuts the power of all nodes at the same instant."""

    name = "power-all"
    keeps_majority = False

    def start(self) -> str:
        """Cut every node's power."""
        self.victims = list(self.field.names)
        self.field.cut_power(self.victims)
        return "all"


class RollingRestart(Nemesis):
    """Stops and restarts each node in turn, as a rolling upgrade does."""

    name = "rolling"

    def start(self) -> str:
        """Restart the nodes one at a time."""
        for node in self.field.nodes:
            if node.stop() != 0:
                raise RuntimeError(f"{node.name} did not stop as told: {node.tail()}")
            node.start()
            self.field.wait_whole()
        return "all"

    def heal(self) -> None:
        """Do nothing: `start` leaves every node running."""


class SlowDisk(Nemesis):
    """Each sync of one node takes 200 ms longer."""

    name = "slow-disk"

    def start(self) -> str:
        """Delay the victim's syncs."""
        for name in self.pick():
            self.field.slow_disk(name, SLOW_SYNC_S)
        return ", ".join(self.victims)

    def heal(self) -> None:
        """Remove the delay."""
        self.field.heal_disks()


class FullDisk(Nemesis):
    """Fills one node's disk completely."""

    name = "full-disk"

    def start(self) -> str:
        """Fill the victim's disk."""
        for name in self.pick():
            self.field.volumes[name].fill()
        return ", ".join(self.victims)

    def heal(self) -> None:
        """Free the space without restarting the node, which must have survived and must recover by itself."""
        for name in self.victims:
            self.field.volumes[name].free()


class ClockAhead(Nemesis):
    """The wall clock of one node jumps an hour ahead, and later back."""

    name = "clock-ahead"
    needs_clocks = True
    ahead_s = HOUR_S

    def start(self) -> str:
        """Shift the victim's wall clock."""
        for name in self.pick():
            self.field.set_clock(name, self.ahead_s)
        return f"{', '.join(self.victims)} by {self.ahead_s} s"

    def heal(self) -> None:
        """Restore the victim's wall clock."""
        for name in self.victims:
            self.field.set_clock(name, 0)


class ClockBehind(ClockAhead):
    """The wall clock of one node jumps an hour back, and later ahead."""

    name = "clock-behind"
    ahead_s = -HOUR_S
