"""The safety invariants that every simulated cluster must keep."""

from typing import TYPE_CHECKING

from tallymq.raftlog.raft.messages import AppendEntries, AppendReply, Message, RequestVote, VoteReply

if TYPE_CHECKING:
    from tallymq.raftlog.raft.consensus import ProposalOutcome
    from tests.raftlog.raft.world import Node

SHARD = 3


class Violation(BaseException):
    """A Raft invariant was violated. Not an Exception, because a shard would catch that, stop, and hide it."""


class Checks:
    """Owned by a World. Its nodes call it for everything that they apply and send."""

    nodes: dict[str, Node]
    quorum_checked: bool
    forgotten: dict[str, list[list[tuple[int, bytes]]]]
    applied: dict[int, tuple[int, bytes]]
    acknowledged: dict[int, bytes]
    leaders: dict[int, str]
    voted: dict[tuple[str, int], str]
    outcomes: dict[bytes, list[ProposalOutcome]]

    def _durable_on(self, index: int, term: int) -> list[str]:
        """Return the nodes that have the entry, or had it when they lost durable state."""
        logs = {name: [node.log.durable(SHARD).entries, *self.forgotten[name]] for name, node in self.nodes.items()}
        return [
            name
            for name, found in logs.items()
            if any(len(log) >= index and log[index - 1][0] == term for log in found)
        ]

    def _is_on_a_quorum(self, node: Node, index: int, term: int) -> bool:
        """Check for a quorum of the entry's configuration, or of a later one that some leader had appended by then."""
        holders = set(self._durable_on(index, term))
        for other in [node, *[one for one in self.nodes.values() if one.alive]]:
            known = other.consensus._raft.history._entries
            first = max(at for at, noted in enumerate(known) if noted.index <= index or at == 0)
            for noted in known[first:]:
                names = {place.node for place in noted.configuration.voters}
                if names and 2 * len(holders & names) > len(names):
                    return True
        return False

    def check_applied(self, node: Node, index: int, term: int, payload: bytes) -> None:
        first = self.applied.setdefault(index, (term, payload))
        if first != (term, payload):
            raise Violation(f"{node.name} applied {(term, payload)} at {index}, another node {first}")
        if self.quorum_checked and not self._is_on_a_quorum(node, index, term):
            raise Violation(f"{node.name} applied entry {index}, durable on {self._durable_on(index, term)} only")
        durable = node.log.durable(SHARD).entries
        if len(durable) < index or durable[index - 1][0] != term:
            raise Violation(f"{node.name} applied entry {index} before it was durable there")

    def check_sent(self, node: Node, peer: str, message: Message) -> None:
        durable = node.log.durable(SHARD)
        is_pre_vote = isinstance(message, RequestVote | VoteReply) and message.pre_vote
        if message.term > durable.term and not is_pre_vote:
            raise Violation(f"{node.name} speaks in term {message.term}, durable is {durable.term}")
        if isinstance(message, VoteReply) and message.granted and not is_pre_vote:
            if durable.term == message.term and durable.voted_for != peer:
                raise Violation(f"{node.name} voted for {peer}, durable is {durable.voted_for}")
            if self.voted.setdefault((node.name, message.term), peer) != peer:
                raise Violation(f"{node.name} voted twice in term {message.term}")
        if isinstance(message, AppendReply) and message.synced_index > len(durable.entries):
            raise Violation(f"{node.name} says {message.synced_index} is synced, durable is {len(durable.entries)}")
        if isinstance(message, AppendEntries) and self.leaders.setdefault(message.term, node.name) != node.name:
            raise Violation(f"{node.name} and {self.leaders[message.term]} lead term {message.term}")

    def _check_leader(self, node: Node) -> None:
        term = node.consensus.term
        if term in self.leaders:
            if self.leaders[term] != node.name:
                raise Violation(f"two leaders in term {term}")
            return
        self.leaders[term] = node.name
        entries = node.log.shard_state(SHARD).entries
        for index, (applied_term, payload) in self.applied.items():
            if len(entries) < index or entries[index - 1] != (applied_term, payload):
                raise Violation(f"{node.name} leads term {term} without entry {index}")

    def check_all(self) -> None:
        """Compare all logs and states, and check that every acknowledged entry is present."""
        for index, payload in self.acknowledged.items():
            if self.applied[index][1] != payload:
                raise Violation(f"acknowledged entry {index} is another one now")
        logs = [node.log.shard_state(SHARD).entries for node in self.nodes.values()]
        for one in logs:
            for other in logs:
                same = [i for i in range(min(len(one), len(other))) if one[i][0] == other[i][0]]
                if same and one[: same[-1] + 1] != other[: same[-1] + 1]:
                    raise Violation("two logs agree at an index and differ before it")
        for node in self.nodes.values():
            if node.alive and node.consensus.health != "ok":
                raise Violation(f"{node.name}: {node.consensus.health}")
        for payload, outcomes in self.outcomes.items():
            if len(outcomes) > 1:
                raise Violation(f"the caller of {payload!r} was told {len(outcomes)} times")
