"""Who leads a shard of which a node has no copy, by the word of those who do: it hears no heartbeats of them."""

from __future__ import annotations


class ToldLeader:
    """Of one shard. A leader's word counts until that of a later term, or until its node cannot be reached."""

    def __init__(self) -> None:
        self.leader = ""
        """Name of the node that said so last, "" where nobody is known."""
        self.term = 0

    def leads(self, node: str, term: int) -> None:
        """Take a node's word that it leads in a term; a word that comes late changes nothing."""
        if term >= self.term:
            self.leader, self.term = node, term

    def gone(self, node: str) -> None:
        """Forget a node that cannot be reached, and the term that it told; it tells again once it can."""
        if self.leader == node:
            self.leader, self.term = "", 0
