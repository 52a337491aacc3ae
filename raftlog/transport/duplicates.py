"""Detects processes that run on a copy of a node's data directory, so that two are never accepted as one node.

Each start of a directory has a sequence number and a random run ID. A hello carries the recent run IDs.

- While a node's process is connected, any other process with its name is rejected.
- For each directory, the first history of starts seen wins. A process with a different run ID for the same start runs
  on a copy, however often it has restarted since, and is told so.
- Within one history, the latest start wins. An earlier start is rejected without being told why: it may be the real
  node, still running, and the later start a copy taken from it.
- A directory other than the one recorded in the log is rejected elsewhere, by `node.members`.
"""

from collections.abc import Collection

from tallymq.raftlog.transport.handshake import DuplicateDirectory, Greeting, HelloRefused


class DuplicateDetector:
    """Remembers the last accepted hello of each peer, in memory only."""

    def __init__(self) -> None:
        self._newest: dict[str, Greeting] = {}

    def check(self, greeting: Greeting, present: Greeting | None) -> None:
        """Raise HelloRefused if `greeting` comes from a duplicate. `present` is the connected process's hello."""
        newest = self._newest.get(greeting.node)
        # The oldest versions send no run ID.
        if newest is None or not (greeting.run and newest.run) or greeting.run == newest.run:
            return
        if greeting.directory == newest.directory:
            _check_history(greeting, newest)
        if present is not None:
            raise HelloRefused(
                f"another process is already connected as {greeting.node!r}: one of them has a copied directory"
            )

    def accepted(self, greeting: Greeting) -> None:
        """Record the hello of an accepted peer."""
        self._newest[greeting.node] = greeting

    def keep(self, nodes: Collection[str]) -> None:
        """Forget all peers except `nodes`."""
        for node in self._newest.keys() - set(nodes):
            del self._newest[node]


def _check_history(greeting: Greeting, newest: Greeting) -> None:
    """Reject a start that does not descend from the latest accepted start of the same directory."""
    shared = min(greeting.start, newest.start)
    own, met = _run_of(greeting, shared), _run_of(newest, shared)
    if own and met and own != met:
        raise DuplicateDirectory(shared)
    if greeting.start <= newest.start:
        raise HelloRefused(
            f"it is start {greeting.start} of {greeting.node!r}, but start {newest.start} was already seen: "
            "one of them has a copied directory"
        )


def _run_of(greeting: Greeting, start: int) -> bytes:
    """Return the run ID of the current or an earlier start; b"" if the hello's history does not reach back that far."""
    runs, back = (greeting.run, *greeting.earlier_runs), greeting.start - start
    return runs[back] if back < len(runs) else b""
