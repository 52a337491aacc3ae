"""Faults that close no connection, and last until messages have been shown to flow through every remaining node."""

from abc import abstractmethod
from typing import ClassVar

from tests.cluster.nemesis import Nemesis
from tests.cluster.progress import Progress
from tests.support.network import OUTSIDE


class Silence(Nemesis):
    """Drops the packets between a victim and some addresses. `is_victim_lost` excuses it from serving clients."""

    demands_progress = True
    is_victim_lost: ClassVar[bool] = True

    @abstractmethod
    def unreachable(self, peers: list[str]) -> list[str]:
        """Return the addresses that the victim loses. `peers` has those of the other nodes, in random order."""

    def start(self) -> str:
        """Choose the victim, and drop its packets."""
        (victim,) = self.pick()
        others = [node for node in self.field.nodes if node.name != victim]
        self._progress = Progress(self.field.cluster, others if self.is_victim_lost else self.field.nodes)
        addresses = self.unreachable([node.host for node in self.chooser.sample(others, len(others))])
        self.field.network.cut(victim, addresses)
        return f"{victim} loses {', '.join(addresses)}"

    def hold(self, seconds: float) -> None:
        """Send for so long, and keep the fault until everything has arrived. Raises TimeoutError."""
        print(f"the longest wait was {self._progress.longest_wait_s(seconds):.1f} s", flush=True)

    def heal(self) -> None:
        """Restore all links."""
        self.field.network.heal()


class CutLink(Silence):
    """Cuts the link between two nodes. Both keep their other peers and their clients."""

    name = "cut-link"
    is_victim_lost = False

    def unreachable(self, peers: list[str]) -> list[str]:
        """Return one peer."""
        return peers[:1]


class NoPeers(Silence):
    """One node hears its clients, but no peer."""

    name = "no-peers"

    def unreachable(self, peers: list[str]) -> list[str]:
        """Return all peers."""
        return peers


class SilentMachine(Silence):
    """One machine stops answering anyone."""

    name = "silent-machine"

    def unreachable(self, peers: list[str]) -> list[str]:
        """Return all peers and the clients."""
        return [*peers, OUTSIDE]
