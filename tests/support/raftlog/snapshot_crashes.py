"""Crashes either end of a snapshot transfer at a chosen step."""

from tests.raftlog.snapshot.pair import CrashError, Pair2


class Fuse:
    """Crashes a node at its n-th step: a write or sync of its disk or store, or a sent message."""

    def __init__(self, pair: Pair2, victim: str, moment: str, steps: int) -> None:
        self._victim = victim
        self._left = steps
        node = pair.nodes[victim]
        setattr(node.disk, moment, self.burn)
        setattr(node.store, moment, self.burn)
        setattr(pair, f"{moment}_send", self.burn)

    def burn(self, what: str) -> None:
        if what in "ab" and what != self._victim:
            return
        self._left -= 1
        if self._left == 0:
            raise CrashError


def disarm(pair: Pair2) -> None:
    pair.before_send = pair.after_send = lambda source: None
    for node in pair.nodes.values():
        node.disk.before = node.disk.after = node.store.before = node.store.after = lambda what: None
