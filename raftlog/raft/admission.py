"""Decides whether an incoming message is meant for this replica, and under which member ID.

The invariant is that a node never acts as a member whose promises it has lost. The rules must also hold while the
entries that add or remove members are uncommitted, and so may still be truncated.

Senders. A message from outside the latest configuration is accepted in two cases: the sender may have been added by an
entry that is not applied here yet, or the sender was removed by an unapplied entry, which may still be truncated.

Recipients. A message to an earlier incarnation of this node is dropped, because that incarnation's promises were on a
disk that is gone.

- The exception is AppendEntries from a leader of the current or a later term. A node is added only after an earlier
  entry has removed its former incarnations, and such a leader has that earlier entry. So if the leader uses a lower ID,
  the entry that had added this node was truncated, and the lower ID comes from the entry that replaced it.
- Only such a leader can give this node a lasting new ID. Any other sender may have taken the ID from a truncated entry,
  so `Raft` replies under the ID that the sender used, and then switches back to its own ID.

Storage IDs. A node that lost durable state draws a new storage ID, and accepts only messages that are addressed to that
storage ID. Every member ID with that storage ID refers to this node with all its promises intact. The node answers to
any of these member IDs, because the entry that created one of them may have been truncated.

Removal notices. A notice carries the index of the latest configuration that the leader has applied, which is therefore
committed. There are two kinds. The first is addressed to a member ID that this configuration removed. The second is a
reply to a node outside the configuration, and is addressed to the ID that an entry at that index would have assigned.

- As far as this node knows, the sender must be a possible leader. A later configuration in this node's log overrides
  the notice, unless that configuration is certain to be truncated.
- The notice must be addressed to this node's storage ID. A rejoin also causes a notice, for the former member, but that
  notice is addressed to the former storage ID or has no storage ID.
- A notice of the first kind applies to its member ID and to earlier IDs, and must not come from a past term.
- A notice of the second kind applies to any ID, because a quorum confirmed the leader after this node's request. The
  notice is stale if this node has heard from a leader since.
"""

from tallymq.raftlog.membership import incarnation_of, node_of, split_address
from tallymq.raftlog.raft.configuration import ConfigurationHistory
from tallymq.raftlog.raft.journal import Journal
from tallymq.raftlog.raft.messages import RemovalNotice
from tallymq.raftlog.raft.progress import ProgressTracker
from tallymq.raftlog.raft.state import FOLLOWER, RaftView


class Admission:
    """The filter for incoming messages. It only decides; `Raft` acts on the decision."""

    def __init__(
        self, raft: RaftView, name: str, journal: Journal, tracker: ProgressTracker, history: ConfigurationHistory
    ) -> None:
        self._raft, self._name, self._journal, self._tracker, self._history = raft, name, journal, tracker, history

    def recipient(
        self,
        peer: str,
        to_member: str,
        *,
        is_later_term: bool = False,
        is_reply: bool = False,
        is_from_leader: bool = False,
    ) -> str:
        """Return the member ID under which this node handles a message, or "" if it must drop the message.

        Args:
            peer: The sender's member ID.
            to_member: The address on the message, or "" if it has none.
            is_later_term: The message moves this node to a later term.
            is_reply: The message is an AppendReply or VoteReply.
            is_from_leader: The message is an AppendEntries of the current or a later term.
        """
        own = self._raft.member
        if not self._is_possible_sender(peer):
            return ""
        if not to_member:
            return own
        to_member, storage_id = split_address(to_member)
        if is_reply and not storage_id and to_member == own:
            # The replying peer may not know this node's storage ID yet.
            return own
        if storage_id != self._journal.storage_id:
            return ""
        if to_member == own:
            return own
        if node_of(to_member) != self._name or incarnation_of(to_member) <= self._last_dead(storage_id, is_from_leader):
            return ""
        # This node was re-added by an entry that it may not have received yet. Its earlier promises stay with the
        # former ID.
        return to_member if self._raft.role == FOLLOWER or is_later_term else ""

    def _last_dead(self, storage_id: int, is_from_leader: bool) -> int:
        """Return the highest incarnation of this node that may belong to a disk that is gone."""
        if storage_id:
            return 0
        if is_from_leader:
            return self._history.applied_incarnation(self._name, self._raft.applied_index)
        return max(incarnation_of(self._raft.member), 0)

    def _is_possible_sender(self, peer: str) -> bool:
        # A leader that removes itself keeps leading until that entry is applied.
        if peer in self._tracker.peers or (peer and peer == self._raft.leader):
            return True
        if node_of(peer) == self._name or incarnation_of(peer) < 0:
            return False
        if self._history.may_include(peer, self._raft.applied_index):
            # The entry that removes the peer may yet be truncated, even by this peer as the next leader.
            return True
        # The sender may have been added by any entry after the last applied configuration. Unapplied configurations
        # prove nothing: they may be truncated, and the entry that really added the sender may have the same index.
        return not self._tracker.voters or incarnation_of(peer) > self._history.at(self._raft.applied_index).index

    def accepts_notice(self, peer: str, notice: RemovalNotice, to_member: str, *, knows_newer_leader: bool) -> bool:
        """Return whether a removal notice applies to this node as it is now.

        `knows_newer_leader`: a leader is active, or this node has heard from a leader whose term is later than the
        notice's term.
        """
        own, own_storage_id = self._raft.member, self._journal.storage_id
        member, storage_id = split_address(to_member)
        if not self._is_possible_sender(peer) or self._is_overridden(notice):
            return False
        if incarnation_of(member) == notice.index:
            return storage_id in (0, own_storage_id) and not knows_newer_leader
        # The sender may not know this node's storage ID yet.
        is_addressed = storage_id == own_storage_id or member == own
        return is_addressed and incarnation_of(member) >= max(incarnation_of(own), 0) and notice.term >= self._raft.term

    def _is_overridden(self, notice: RemovalNotice) -> bool:
        latest_index = self._history.latest_index
        if notice.index >= latest_index:
            return False
        # If this node's latest configuration comes from an earlier term and the leader does not have it, that
        # configuration will be truncated.
        term = self._journal.term_at(latest_index)
        return term is None or term >= notice.term

    def readded_at(self, to_member: str) -> int:
        """For a stopped replica: return the index of the entry that re-added this node, or 0 if there is none.

        The index is read from `to_member`, the address on a leader's message. A node must be removed before it is
        re-added, so such an address implies a removal notice. The leader sends no real notice, because the node is a
        member again.
        """
        member, storage_id = split_address(to_member)
        # An address with a storage ID proves nothing. It comes from a rejoin, which removes and adds the node in a
        # single entry, and that entry may be truncated.
        is_plain = storage_id == self._journal.storage_id == 0 and self._raft.member != ""
        added = incarnation_of(member)
        # If the log reaches that entry, this replica may be the added member without knowing its ID.
        is_later = added > max(incarnation_of(self._raft.member), self._journal.last_index)
        return added if is_plain and is_later and node_of(member) == self._name else 0
