"""How the client reaches the nodes: each at its own address, or all through one forwarder."""

import logging
import random
from enum import Enum, auto

from tallymq._base.settings import Forwarding
from tallymq._transport.channel import FORWARDING
from tallymq._transport.dial import without_wildcard

log = logging.getLogger("tallymq")


class Mode(Enum):
    """The state of a `Path`. DIRECT and FALLBACK alternate, and FORCED never ends."""

    DIRECT = auto()
    """The client connects to each node."""
    FALLBACK = auto()
    """The client forwards for as long as a node is hidden."""
    FORCED = auto()
    """The client forwards because its settings say "always"."""


class Path:
    """The addresses of the nodes. While the client forwards, each of them is the forwarder's."""

    def __init__(self, seeds: tuple[str, ...], forwarding: Forwarding) -> None:
        self.seeds = seeds
        self.mode = Mode.FORCED if forwarding == "always" else Mode.DIRECT
        self.forwarder = ""
        """The channel that takes all calls. It is empty if and only if the mode is DIRECT."""
        self.last_good = ""
        """The server that answered last."""
        self.addresses: dict[str, str] = {}
        self._advertised: dict[str, str] = {}
        self._replaced: dict[str, str] = {}
        """In a cluster of one node: its advertised address, mapped to the address at which it answered."""
        if self.mode is Mode.FORCED:
            self.switch(random.choice(seeds))  # noqa: S311 - spreads load

    @property
    def node_count(self) -> int:
        """How many nodes the last route named."""
        return len(self._advertised)

    def copy_from(self, other: Path) -> None:
        """Begin with the forwarder and the addresses that another path has found."""
        self.switch(other.forwarder.removesuffix(FORWARDING))
        self.addresses = other.addresses
        self._replaced = other._replaced

    def reachable(self, advertised: str) -> str:
        """Translate an address that a node advertises."""
        if self.mode is not Mode.DIRECT:
            return self.forwarder
        return self._replaced.get(advertised) or without_wildcard(advertised, self.last_good or self.seeds[0])

    def switch(self, address: str) -> None:
        """Forward all calls through `address`, or connect directly if it is empty."""
        if self.mode is not Mode.FORCED:
            self.mode = Mode.FALLBACK if address else Mode.DIRECT
        self.forwarder = address + FORWARDING if address else ""
        self._translate()

    def update(self, answered: str, advertised: dict[str, str]) -> None:
        """Apply the addresses, by node, that the server at `answered` has reported."""
        before = self.addresses
        # A single node is the one that just answered, perhaps through a port mapping that it does not know of.
        self._replaced = dict.fromkeys(advertised.values(), answered) if len(advertised) == 1 else {}
        self._advertised = advertised
        self._translate()
        for node, at in self.addresses.items():
            if len(advertised) > 1 and node not in before and at not in (advertised[node], self.forwarder):
                log.warning("%s advertises %s, so %s is tried. Set its `advertise`.", node, advertised[node], at)

    def _translate(self) -> None:
        self.addresses = {node: at for node, reported in self._advertised.items() if (at := self.reachable(reported))}
