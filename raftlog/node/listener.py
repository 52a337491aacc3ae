"""Who is told what happens in a host: the service, through one object."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import ParamSpec, Protocol

from tallymq.txn.model.types import Effect

LOG = logging.getLogger("tallymq.raftlog.node.host")

What = ParamSpec("What")


class HostListener(Protocol):
    """Receives a host's events. Methods are called on the event loop and must return quickly."""

    def effects(self, shard: int, effects: Sequence[Effect]) -> None:
        """An entry was applied and produced these notices (its effects other than Put and Delete)."""

    def leadership(self, shard: int, is_leader: bool) -> None:
        """This node lost leadership, or gained it and has applied every acknowledged entry."""

    def membership_changed(self, shard: int) -> None:
        """The shard's members changed, or this node learned that it was removed from the shard."""

    def peer_connected(self, peer: str) -> None:
        """The peer's service can now receive messages. Nothing sent on an earlier connection will still arrive."""

    def peer_disconnected(self, peer: str) -> None:
        """The peer's service can no longer receive messages."""

    def peer_told(self, peer: str, payload: bytes | memoryview) -> None:
        """The peer's service sent a message. Messages arrive in the order sent."""

    def stopped(self, reason: str) -> None:
        """The node has failed and no longer responds. The process must exit."""


def pass_on(listen: Callable[What, None], *what: What.args, **more: What.kwargs) -> None:
    """Call a listener and log any exception, so that a faulty listener cannot affect the host."""
    try:
        listen(*what, **more)
    except Exception:
        LOG.exception("a listener failed")
