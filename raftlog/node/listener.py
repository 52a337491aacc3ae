"""Who is told what happens in a host: the service, through one object."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import ParamSpec, Protocol

from tallymq.txn.model.types import Effect

LOG = logging.getLogger("tallymq.raftlog.node.host")

What = ParamSpec("What")


class HostListener(Protocol):
    """Who is told what happens; called on the loop, must return quickly."""

    def effects(self, shard: int, effects: Sequence[Effect]) -> None:
        """Notices of an applied entry (no Put, no Delete)."""

    def leadership(self, shard: int, is_leader: bool) -> None:
        """This node now leads the shard, with a state that lacks nothing acknowledged; or no longer does."""

    def membership_changed(self, shard: int) -> None:
        """Who the shard's members are has changed, or this node heard that it is none any more."""

    def peer_connected(self, peer: str) -> None:
        """The service of this node can be told something from now on: nothing that was told before arrives any more."""

    def peer_disconnected(self, peer: str) -> None:
        """It cannot be told anything any more."""

    def peer_told(self, peer: str, payload: bytes | memoryview) -> None:
        """The service of that node told this one something, in the order it was told."""

    def stopped(self, reason: str) -> None:
        """The node must exit: it answers nobody any more."""


def pass_on(listen: Callable[What, None], *what: What.args, **more: What.kwargs) -> None:
    """Tell a listener; one that fails must not bring down what it is told of, nor make it look otherwise."""
    try:
        listen(*what, **more)
    except Exception:
        LOG.exception("a listener failed")
