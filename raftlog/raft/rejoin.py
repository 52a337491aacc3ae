"""Rejoin: how a replica that lost durable state becomes a member again, or learns that it was removed.

Other members rely on a replica's votes and on the entries that it reported durable. A replica that lost any of these
must not use its member ID again. It stays silent instead, which Raft tolerates like a crashed member.

1. The replica has a new storage ID and no member ID. It repeatedly sends rejoin requests to all reachable nodes.
2. With a single entry the leader removes the former ID, and so its vote, and adds the node as a learner under a new ID.
3. Once the learner has caught up, the leader promotes it if the former member was a voter. The configuration records
   that fact, so any leader can do the promotion.

- A node that was removed meanwhile stays removed. It gets a removal notice from a leader that a quorum confirmed after
  the request. A rejoin that would leave no responsive quorum is rejected.
- A replica that is addressed under another storage ID replies with a rejoin request. The entry that recorded its
  storage ID may have been truncated, or an operator who did not know of the loss may have removed and re-added the
  node.
- A replica that no configuration lists also sends requests: it was removed, or lacks the entry that added it.
- What remains of the lost state stays on disk until no quorum depends on it. If two members lose state at the same
  time, the remains may be the only copies of some entries.
- A removed node may discard its replica (`discard_replica`). It then has no data and no ID, and sends no requests. If
  it is re-added, it is addressed under the wrong storage ID and replies as above. Until the record that discards the
  replica is durable, the node neither sends nor handles messages.
- A member that hears from no leader for a long time, stopped or not, sends pre-votes to all reachable nodes and not
  only to known members. The member may have been removed without receiving that entry, and the current leader may have
  joined since.

| state of the node                 | test                                                                  |
| --------------------------------- | --------------------------------------------------------------------- |
| member, or not added yet          | none of the following                                                 |
| lost durable state                | `Rejoin.is_needed()`                                                  |
| removed, replica still on disk    | `is_removed` and `is_left_over`                                       |
| removed, discarding the replica   | `is_removed` and `journal.is_discarding`                              |
| removed, replica gone             | `is_removed` only: no entries, no ID, and a `DISCARDED` storage ID     |

A list of banned member IDs would not work, because the node may have lost the very entry that gave it an ID. Instead,
messages name the storage ID that a member was added with, and the node answers only to its current one.

A removed replica is deleted whole. Unused, it would keep its segments forever, and dropping only its last entries could
make the node forget a configuration and vote wrongly.
"""

from collections.abc import Callable, Sequence

from tallymq.raftlog.membership import node_of, split_address
from tallymq.raftlog.raft.configuration import ConfigurationHistory
from tallymq.raftlog.raft.journal import Journal
from tallymq.raftlog.raft.messages import AppendReply, Message
from tallymq.raftlog.raft.state import LEADER, NEVER_MS, ConsensusSettings, RaftView
from tallymq.raftlog.wal.payloads import DISCARDED, has_lost

LOST = (
    "this node's replica was damaged and may lack acknowledged writes: it does not count toward a quorum until the "
    "intact replicas have elected a leader and rebuilt it"
)


class Rejoin:
    """The replica's side of a rejoin. `send` bypasses the outbox: a rejoin request has no term and promises nothing."""

    def __init__(
        self,
        raft: RaftView,
        name: str,
        journal: Journal,
        history: ConfigurationHistory,
        settings: ConsensusSettings,
        send: Callable[[str, Message], None],
    ) -> None:
        self._raft, self._name, self._journal, self._history = raft, name, journal, history
        self._settings, self._send = settings, send
        self._request_due_ms = self._reply_due_ms = 0
        self._is_lost_state_released = False

    def is_needed(self) -> bool:
        """Return whether the latest configuration fails to list this node under its current storage ID."""
        if self._journal.storage_id == 0 or self._raft.is_removed:
            return False
        place = self._history.latest.place_on(self._name)
        if place is None:
            # Either the node was removed, or the entry that added it was lost.
            return not self._is_lost_state_released
        return place.storage_id != self._journal.storage_id

    def is_rebuilding(self) -> bool:
        """Return whether this replica lost state and has not yet regained its former place."""
        if not has_lost(self._journal.storage_id):
            return False
        place = self._history.latest.place_on(self._name)
        return self.is_needed() or (place is not None and place.returning)

    def has_no_replica(self) -> bool:
        """Return whether this node has discarded its replica and has received nothing since."""
        return self._journal.storage_id >= DISCARDED and self._journal.last_index == 0 and not self._raft.member

    def due_ms(self, leader_contact_ms: int) -> int:
        """Return when this node should next ask the others about its membership."""
        if self.is_needed():
            return self._request_due_ms
        # A node with entries but no ID asks too. It was receiving a new replica, and the entry that added it had not
        # arrived yet.
        is_empty = not self._raft.member and not self._journal.last_index
        if is_empty or self._raft.is_removed or self._raft.role == LEADER:
            return NEVER_MS
        return max(self._request_due_ms, leader_contact_ms + self._settings.election_ms_max)

    def start_inquiry(self, nodes: Sequence[str], now_ms: int) -> list[str]:
        """Schedule the next inquiry, and return the IDs under which to ask the other `nodes` now."""
        self._request_due_ms = now_ms + self._settings.election_ms_min
        known = {place.node: place.member for place in self._history.latest.places}
        return [known.get(node, node) for node in nodes if node != self._name]

    def send_request(self, peer: str) -> None:
        """Ask to be re-added under the current storage ID. Only a leader acts on the request."""
        self._send(peer, AppendReply(0, 0, 0, 0, rejoin_storage_id=self._journal.storage_id))

    def answer_wrong_storage_id(self, peer: str, to_member: str, now_ms: int) -> None:
        """Send a rejoin request if a leader addressed this node under another storage ID."""
        member, storage_id = split_address(to_member)
        is_wrong = self._journal.storage_id not in (0, storage_id)
        if is_wrong and node_of(member) == self._name != node_of(peer) and now_ms >= self._reply_due_ms:
            self._reply_due_ms = now_ms + self._settings.heartbeat_ms
            self.send_request(peer)

    def release_lost_state(self) -> None:
        """Unpin the remains of the lost state if this node is known to have been re-added or removed."""
        raft, storage_id = self._raft, self._journal.storage_id
        if storage_id and (raft.is_removed or self._history.was_added(self._name, storage_id, raft.applied_index)):
            self._is_lost_state_released = True
            self._journal.unpin_lost_state()
