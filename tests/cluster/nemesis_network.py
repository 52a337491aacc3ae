"""Network faults. Except under `Hidden`, clients reach every node, including isolated ones."""

from abc import abstractmethod

from tests.cluster.nemesis import LOSS_PERCENT, SLOW_LINK, Nemesis

Hears = dict[str, set[str]]
"""For each node, the other nodes from which it still receives packets."""


class Partition(Nemesis):
    """Drops all packets between some pairs of nodes."""

    @abstractmethod
    def hears(self, names: list[str]) -> Hears:
        """Return which nodes each node still receives from. `names` is in random order."""

    def start(self) -> str:
        """Block the links that `hears` omits."""
        names = self.chooser.sample(self.field.names, len(self.field.names))
        heard = self.hears(names)
        for name in names:
            self.field.network.deafen(name, [other for other in names if other != name and other not in heard[name]])
        return "; ".join(f"{name} hears {', '.join(sorted(heard[name])) or 'nobody'}" for name in sorted(names))

    def heal(self) -> None:
        """Restore all links."""
        self.field.network.heal()


class Half(Partition):
    """Separates a minority from the majority."""

    name = "half"

    def hears(self, names: list[str]) -> Hears:
        """Choose the minority, forcing a leader into it half of the time."""
        few = self.pick(self.minority)
        sides = (set(few), set(names) - set(few))
        return {name: side - {name} for side in sides for name in side}


class OneWay(Partition):
    """Isolates one node in one direction: it can only send, or only receive."""

    name = "one-way"

    def hears(self, names: list[str]) -> Hears:
        """Choose the direction at random."""
        victim = self.pick()[0]
        others = set(names) - {victim}
        if self.chooser.random() < 0.5:
            return {victim: set(), **{name: set(names) - {name} for name in others}}
        return {victim: others, **{name: others - {name} for name in others}}


class Bridge(Partition):
    """Separates two halves that both still reach one bridge node."""

    name = "bridge"

    def hears(self, names: list[str]) -> Hears:
        """Use the first node as the bridge."""
        bridge, rest = names[0], names[1:]
        half = len(rest) // 2
        sides = (set(rest[:half]), set(rest[half:]))
        return {bridge: set(rest), **{name: (side | {bridge}) - {name} for side in sides for name in side}}


class Ring(Partition):
    """Arranges the nodes in a ring.

    Of five nodes, each hears both neighbours, so each sees a different majority. Of three, each hears only its
    predecessor.
    """

    name = "ring"
    keeps_majority = False

    def hears(self, names: list[str]) -> Hears:
        """Build the ring in the order of `names`."""
        count = len(names)
        steps = (-1, 1) if count > 3 else (-1,)
        return {name: {names[(place + step) % count] for step in steps} for place, name in enumerate(names)}


class Hidden(Nemesis):
    """Drops the clients' packets to one healthy node. It keeps its shards, so clients have to forward."""

    name = "hidden"

    def start(self) -> str:
        """Block the victim's client port."""
        for name in self.pick():
            self.field.network.hide(name, self.field.cluster.node(name).client_port)
        return ", ".join(self.victims)

    def heal(self) -> None:
        """Open the port again."""
        self.field.network.heal()


class Loss(Nemesis):
    """30 % of all packets between nodes are lost."""

    name = "loss"

    def start(self) -> str:
        """Start dropping packets."""
        for name in self.field.names:
            self.field.network.lose(name, LOSS_PERCENT)
        return f"{LOSS_PERCENT} % everywhere"

    def heal(self) -> None:
        """Stop dropping packets."""
        self.field.network.heal()


class SlowLink(Nemesis):
    """Limits one node's outgoing traffic, to peers and clients, to 1 Mbit/s with up to 400 ms of queueing."""

    name = "slow-link"

    def start(self) -> str:
        """Limit the victim's rate."""
        for name in self.pick():
            self.field.network.slow(name, SLOW_LINK)
        return ", ".join(self.victims)

    def heal(self) -> None:
        """Remove the limit."""
        self.field.network.heal()
