"""Tells a copy of a node's data directory from the node: two of one name must never both be heard.

Rule 1: as long as a node's process is connected, no other process of that name is.
Rule 2: of one directory the line of starts counts that was met first. Who had another run at one of them has another
copy, however often it was started since, and is told so.
Rule 3: of one line the newest start counts. An earlier one is told nothing: it may be the node itself, still running,
and the newest one a copy that was made under it.
Rule 4: where the log says with which directory a node was added, no other one is that node (see `host_members`).
"""

from __future__ import annotations

from collections.abc import Collection

from tallymq.raftlog.transport.handshake import Greeting, HelloRefused, OtherCopy


class Copies:
    """What is remembered of the nodes that were accepted, for as long as this process runs."""

    def __init__(self) -> None:
        self._newest: dict[str, Greeting] = {}

    def check(self, greeting: Greeting, present: Greeting | None) -> None:
        """Raise HelloRefused if another process, and not this one, is the node; `present` is connected now."""
        newest = self._newest.get(greeting.node)
        # The earliest versions say nothing of their runs.
        if newest is None or not (greeting.run and newest.run) or greeting.run == newest.run:
            return
        if greeting.directory == newest.directory:
            _check_line(greeting, newest)
        if present is not None:
            raise HelloRefused(
                f"another process is {greeting.node!r}, and connected: one of them has a copied directory"
            )

    def accepted(self, greeting: Greeting) -> None:
        """Remember whom this node talks to under that name."""
        self._newest[greeting.node] = greeting

    def keep(self, nodes: Collection[str]) -> None:
        """Remember nothing of others."""
        for node in self._newest.keys() - set(nodes):
            del self._newest[node]


def _check_line(greeting: Greeting, newest: Greeting) -> None:
    """Refuse a start that does not come after the newest one that was met of the same directory."""
    shared = min(greeting.start, newest.start)
    own, met = _run_of(greeting, shared), _run_of(newest, shared)
    if own and met and own != met:
        raise OtherCopy(shared)
    if greeting.start <= newest.start:
        raise HelloRefused(
            f"it is start {greeting.start} of {greeting.node!r}, and start {newest.start} was here before: one of them "
            "has a copied directory"
        )


def _run_of(greeting: Greeting, start: int) -> bytes:
    """Return the run of a start up to its own, b"" where it does not tell so far back."""
    runs, back = (greeting.run, *greeting.earlier_runs), greeting.start - start
    return runs[back] if back < len(runs) else b""
