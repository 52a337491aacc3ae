"""Who leads a shard of which a node has no copy, by the word of those who do: it hears no heartbeats of them."""

from __future__ import annotations


class ToldLeader:
    """The announced leader of a shard that has no replica on this node, which therefore receives no heartbeats.

    An announcement holds until one for the same or a later term arrives, or the leader disconnects.
    """

    def __init__(self) -> None:
        self.leader = ""
        """The node that last announced its leadership; "" if unknown."""
        self.term = 0

    def leads(self, node: str, term: int) -> None:
        """Record that `node` leads in `term`. Announcements for earlier terms are ignored."""
        if term >= self.term:
            self.leader, self.term = node, term

    def gone(self, node: str) -> None:
        """Forget a disconnected leader and its term. It announces itself again when it reconnects."""
        if self.leader == node:
            self.leader, self.term = "", 0
