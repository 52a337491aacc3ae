"""The leader's side of removal notices, which tell a node that no quorum depends on it any more.

A node is notified only once the entry that removed it is applied, and therefore committed. It then stops campaigning.
`admission` has the rules for accepting a notice.
"""

from tallymq.raftlog.membership import address, incarnation_of, node_of
from tallymq.raftlog.raft.configuration import ConfigurationHistory
from tallymq.raftlog.raft.messages import RemovalNotice, RequestVote
from tallymq.raftlog.raft.outbox import Outbox
from tallymq.raftlog.raft.read_index import ReadIndex, ReadKind
from tallymq.raftlog.raft.state import LEADER, OK, RaftView


class RemovalNotifier:
    """Sends removal notices when a removal is applied, and again whenever a removed node asks."""

    def __init__(
        self, raft: RaftView, name: str, history: ConfigurationHistory, outbox: Outbox, reads: ReadIndex
    ) -> None:
        self._raft, self._name, self._history, self._outbox, self._reads = raft, name, history, outbox, reads
        self._confirming: set[str] = set()

    def configuration_applied(self, index: int) -> None:
        """Notify the members that the configuration at `index` removed."""
        members = self._history.latest.names
        for place in self._history.at(index - 1).configuration.places:
            # The configuration may also drop a former ID of this node, which is no longer in use.
            if place.member not in members and place.node != self._name:
                self._outbox.post(place.member, RemovalNotice(self._raft.term, index))

    def answer_non_member(self, peer: str, request: RequestVote) -> None:
        """On the leader: notify a non-member that requests a vote.

        A plain notice is not enough in two cases. The peer ignores a notice whose term is lower than its own. And if
        the peer's ID comes from an entry that this leader does not have, another leader may have added the peer. In
        both cases a quorum must first confirm that this node still leads.
        """
        # Never notify a node that is in the configuration. It may have been re-added under an ID that it does not know
        # yet, and a notice would make it discard its replica.
        if self._raft.role != LEADER or self._history.latest.place_on(node_of(peer)) is not None:
            return
        index = self._history.latest_index
        is_former = 0 <= incarnation_of(peer) <= index
        if self._raft.health == OK and is_former and 0 < index <= self._raft.applied_index:
            self._outbox.post(peer, RemovalNotice(self._raft.term, index))
            if request.term <= self._raft.term + request.pre_vote:
                return
        self.confirm_and_notify(node_of(peer), 0)

    def confirm_and_notify(self, node: str, storage_id: int) -> None:
        """Notify `node` after a ReadIndex round has confirmed that this node still leads.

        A leader that was deposed without knowing it may never have seen the entry that added the node.
        """
        if node in self._confirming:
            return
        self._confirming.add(node)

        def confirmed(kind: ReadKind) -> None:
            self._confirming.discard(node)
            if kind is ReadKind.READY and self._history.latest.place_on(node) is None:
                self._notify(node, storage_id)

        self._reads.add(confirmed)

    def _notify(self, node: str, storage_id: int) -> None:
        index = self._history.latest_index
        if 0 < index <= self._raft.applied_index:
            # The storage ID distinguishes this notice from the notice to a former ID, which accompanies every rejoin.
            self._outbox.post(address(f"{node}+{index}", storage_id), RemovalNotice(self._raft.term, index))
