"""Members that lost part of what they had said, and how they come to count again.

What a member said is what others built on: votes, and entries it called durable. Once it does not know all of that, it
must not speak under the same name; a member that says nothing is one that is down, and Raft stands that.

Rule 1: it goes under no id at all, and asks all whom it knows, again and again, to be added anew for its new memory.
Rule 2: the leader does that in one entry: the former id goes, and with it its vote; the node listens under a new one.
Rule 3: once it has caught up, the leader makes it a voter again, if it was one. Any leader does: the log says so.
Rule 4: who was taken out meanwhile stays out, and hears so, from a leader that a majority confirmed after it had asked.
What leaves no majority to be heard is refused.
Rule 5: whoever is spoken to as a member of another memory than its own says so: the entry that added it for that one
may have been withdrawn, or it may have been removed and added again by somebody who did not know.
Rule 6: who is named nowhere asks, too: it was removed, or lost the entry that added it, or never had it.
Rule 7: until a majority is known to do without what it had said, what is left of that stays in its files: two members
that forget at once may be the only ones that ever had it.
Rule 8: who was told that it is out may forget on purpose, and is then nobody as well: it has nothing of the shard, and
asks for nothing. Added again, it is spoken to for what it was, and says by rule 5 what it is. Until the record by which
it forgets is durable it says and hears nothing.

What a node is in a shard, and what tells it:

    a member, or not added yet     none of these
    one that lost what it said     `is_forgotten()`
    out, and its copy is there     `is_removed`, `is_left_over`
    out, and giving its copy up    `is_removed`, `journal.is_giving_up`
    out, and nobody                `is_removed` alone: no entry, no id, and a memory that says so (`GIVEN_UP`)
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from tallymq.raftlog.membership import (
    Change,
    Configuration,
    Promote,
    Refusal,
    Renew,
    member_and_memory,
    node_of,
)
from tallymq.raftlog.payloads import GIVEN_UP, has_lost
from tallymq.raftlog.raft.adapter import LEADER
from tallymq.raftlog.raft.messages import AppendReply, Farewell
from tallymq.raftlog.raft.pending import ProposalOutcome
from tallymq.raftlog.raft.removal import Departing
from tallymq.raftlog.raft.state import NEVER_MS, OK

LOST = "this node's copy was damaged: it is rebuilt from the others, and does not count until then"


class Losing(Departing):
    """Asks to be added anew, or adds who asks."""

    _plea_due_ms = _answer_due_ms = 0
    _is_done_without = False
    """Whether a majority is known to do without what this node had said before it lost its memory."""

    def is_forgotten(self) -> bool:
        """Whether the members, as far as known here, do not name this node for the memory that it has."""
        if self.journal.memory == 0 or self.is_removed:
            return False
        place = self.configurations.newest.place_on(self.name)
        if place is None:
            # Either it was removed, or what added it is among what it lost.
            return not self._is_done_without
        return place.memory != self.journal.memory

    def told_health(self) -> str:
        """Return "ok", or why this shard does not serve on this node."""
        if self.health != OK or not has_lost(self.journal.memory):
            return self.health
        place = self.configurations.newest.place_on(self.name)
        return LOST if self.is_forgotten() or (place is not None and place.returning) else OK

    def plead(self, now_ms: int) -> None:
        """Ask whom this node can reach to be added anew, or whether it is out; whoever leads sees to it."""
        if now_ms < self.plea_due_ms():
            return
        self._plea_due_ms = now_ms + self.settings.election_ms_min
        known = {place.node: place.member for place in self.configurations.newest.places}
        peers = [known.get(node, node) for node in self.connected_nodes() if node != self.name]
        if self.is_forgotten():
            self._ask_to_be_added(peers)
        else:
            self.ask_whether_out(peers)

    def _ask_to_be_added(self, peers: Sequence[str]) -> None:
        for peer in peers:
            # At once, and in no term: it promises nothing.
            self.pass_on(peer, AppendReply(0, 0, 0, 0, lost_memory=self.journal.memory))

    def answer_other_memory(self, peer: str, to_member: str) -> None:
        """A leader speaks to this node as a member of another memory than its own: ask to be added for its own."""
        member, memory = member_and_memory(to_member)
        own, now_ms = self.journal.memory, self.now_ms()
        if own and own != memory and node_of(member) == self.name != node_of(peer) and now_ms >= self._answer_due_ms:
            self._answer_due_ms = now_ms + self.settings.heartbeat_ms
            self.pass_on(peer, AppendReply(0, 0, 0, 0, lost_memory=own))

    def plea_due_ms(self) -> int:
        """Return when to ask, or to ask again."""
        if self.is_forgotten():
            return self._plea_due_ms
        # Who has entries and no name was being given a copy: the entry that added it had not come yet.
        is_nobody = not self.node and not self.journal.last_index
        if is_nobody or self.is_removed or self.role == LEADER:
            return NEVER_MS
        return max(self._plea_due_ms, self.heard_leader_ms + self.settings.election_ms_max)

    def take_plea(self, peer: str, memory: int) -> None:
        """On the leader: add a node anew that lost what it had said, unless that is done, or it is no member."""
        if self.role != LEADER:
            return
        place = self.configurations.newest.place_on(node_of(peer))
        if place is None:
            self.confirm_that_it_is_out(node_of(peer), memory)
        elif place.member != self.node and place.memory != memory:
            self._try_change(Renew(place.member, memory))

    def restore_configuration(
        self, founding: Configuration, applied: Iterable[tuple[int, bytes]], directory: bytes = b""
    ) -> None:
        """Find what counts, and whether a majority does without what was lost."""
        super().restore_configuration(founding, applied, directory)
        self.is_removed = self._has_nothing()
        self.see_to_left()

    def restored(self, applied_index: int) -> None:
        """Go on from a snapshot, which may say that a majority does without what was lost."""
        super().restored(applied_index)
        self.see_to_left()

    def take_farewell(self, peer: str, message: Farewell, to_member: str) -> None:
        """Be a member no more: a majority does without all that this node had said."""
        super().take_farewell(peer, message, to_member)
        self.see_to_left()

    def configuration_applied(self, index: int) -> None:
        """See what it means for this node, and whether a majority does without what was lost."""
        super().configuration_applied(index)
        self.see_to_left()

    @property
    def is_left_over(self) -> bool:
        """Whether this node is out of the shard, and still has something of it or a name in it."""
        return self.is_removed and not (self._has_nothing() or self.journal.is_giving_up)

    def _has_nothing(self) -> bool:
        """Whether it has given its copy up, and nothing has come since."""
        return self.journal.memory >= GIVEN_UP and self.journal.last_index == 0 and not self.node

    def give_up(self) -> None:
        """Forget the shard: a majority does without all that this node had said. Call `given_up` once it is durable."""
        self.outbox.forget()
        self.journal.give_up(self._chance.getrandbits(63) | GIVEN_UP)

    def given_up(self) -> None:
        """Go on with an empty log and state, as a node that never had a copy, whatever had stopped the former one."""
        self.health = OK
        self.applied_index = self.majority_index = 0
        self.proven_index = self.announced_index = self.told_index = 0
        self.rename("")
        self.rebase()

    def see_to_left(self) -> None:
        """Keep nothing any more of what this node had said before, once a majority does without it."""
        memory = self.journal.memory
        if memory and (self.is_removed or self.configurations.was_added(self.name, memory, self.applied_index)):
            self._is_done_without = True
            self.journal.let_go()

    def see_to_returning(self) -> None:
        """On the leader: give those their vote back that have caught up."""
        for place in self.configurations.newest.learners:
            if place.returning and self.has_caught_up(place.member):
                self._try_change(Promote(place.member))
                return

    def _try_change(self, change: Change) -> None:
        # What is refused now is asked for again.
        if not isinstance(self.configuration_after(change), Refusal):
            self.propose_configuration(change, _nobody)


def _nobody(outcome: ProposalOutcome) -> None:
    """Nobody waits for it."""
