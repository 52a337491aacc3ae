"""How a node hears that it is a member no more. On what it had said nobody counts from then on.

A farewell names the newest configuration that its leader has applied, and so a majority has. It is said to a member id
that this one left out; or, to whoever asked and has no place in it, under the id that it would itself have given.

Rule 1: who speaks could lead, as far as is known here; a later configuration that is not withdrawn overrules it.
Rule 2: it is said to this node's memory. What comes with a renewal is said to a former one, or to none.
Rule 3: said to an id, it counts for who goes by that or an earlier one, and comes from a term that is not over here.
Rule 4: said to whoever asked, it counts for any id, for a majority had confirmed that leader, after the question. It is
late where this node has heard of a leader since.
Rule 5: where the shard stopped, a leader that speaks to who was added after this node says as much: before that it had
to be removed. To who asks as what it was before, that leader says nothing, for the node is in again. Where such a copy
is given up it comes again at once; where all nodes are to have all shards only a restart brings it, and health says so.
Rule 6: who goes by an id and hears no leader for long asks all it can reach, not only the members it knows: the entry
that took it out was never sent to it, and who leads now may have come later. So does who stopped, and hears nobody.
"""

from __future__ import annotations

from collections.abc import Sequence

from tallymq.raftlog.membership import address, incarnation_of, member_and_memory, node_of
from tallymq.raftlog.raft.adapter import LEADER
from tallymq.raftlog.raft.changing import Changing
from tallymq.raftlog.raft.messages import AppendEntries, Farewell, RequestVote
from tallymq.raftlog.raft.read_index import ReadKind
from tallymq.raftlog.raft.state import OK

ADDED_AGAIN = "; the cluster has added this node again since: restart it"


class Departing(Changing):
    """Tells who is out, asks whether it is, and takes a leader's word for it."""

    _led_term = 0

    def begin_departing(self) -> None:
        """Have nobody who asks."""
        self._pleading: set[str] = set()

    def answer_outsider(self, peer: str, request: RequestVote) -> None:
        """On the leader: tell who asks for a vote and is no member that it is out.

        A word of an earlier term than its own would not count there; and an id of a later entry than is known here may
        be one that another leader gave it: then a majority has to confirm that there is none.
        """
        is_told = self._say_farewell(peer) and request.term <= self.term + request.trial
        if not is_told and self.role == LEADER and self.configurations.newest.place_on(node_of(peer)) is None:
            self.confirm_that_it_is_out(node_of(peer), 0)

    def _say_farewell(self, peer: str) -> bool:
        """On the leader: tell someone from outside that it is out; False if it may be in, or cannot be told yet."""
        is_former = 0 <= incarnation_of(peer) <= self.configurations.newest_index
        # Who is in again, under an id that it does not know yet, would give up what it has.
        is_in = self.configurations.newest.place_on(node_of(peer)) is not None
        if self.health != OK or self.role != LEADER or is_in or not is_former:
            return False
        if not 0 < self.configurations.newest_index <= self.applied_index:
            return False
        self.outbox.post(peer, Farewell(self.term, self.configurations.newest_index))
        return True

    def confirm_that_it_is_out(self, node: str, memory: int) -> None:
        """Tell a node that it is out once a majority has said, after it asked, that this leader leads still.

        One that was deposed and does not know may never have seen the entry that added it.
        """
        if node in self._pleading:
            return
        self._pleading.add(node)

        def confirmed(kind: ReadKind) -> None:
            self._pleading.discard(node)
            if kind is ReadKind.READY and self.configurations.newest.place_on(node) is None:
                self._say_that_it_is_out(node, memory)

        self.read_index(confirmed)

    def _say_that_it_is_out(self, node: str, memory: int) -> None:
        index = self.configurations.newest_index
        if 0 < index <= self.applied_index:
            # To that memory: a farewell to one of the node's former ids, which comes with every renewal, is not meant.
            self.outbox.post(address(f"{node}+{index}", memory), Farewell(self.term, index))

    def ask_whether_out(self, peers: Sequence[str]) -> None:
        """Ask these for a vote as in a trial, which promises nothing: whoever leads without this node says so."""
        for peer in peers:
            if self.health != OK or not (self.is_voter and peer in self.voters):
                # The others are asked for their votes anyhow, unless this shard stopped.
                self.outbox.post(
                    peer, RequestVote(self.term + 1, self.journal.last_index, self.journal.last_term, True)
                )

    def follow(self, leader: str) -> None:
        """Be a follower, and remember in which term a leader last spoke to this node."""
        super().follow(leader)
        if leader:
            self._led_term = self.term

    def take_farewell(self, peer: str, message: Farewell, to_member: str) -> None:
        """Be a member no more, if that is meant for this node as it is now."""
        if self.is_removed or not self._is_meant(peer, message, to_member or self.node):
            return
        if message.term > self.term:
            self.adopt(message.term)
        self.is_removed = True
        if incarnation_of(self.node) > message.index:
            # Of an entry that is withdrawn: another one at that index may add this node under the same id.
            self.rename("")
        self.follow("")
        self._on_configuration(self.configurations.newest)

    def take_word_to_successor(self, peer: str, message: AppendEntries, to_member: str) -> None:
        """Where the shard stopped: be a member no more if a leader speaks to a later id of this node."""
        member, memory = member_and_memory(to_member)
        # A renewal, which gives a memory, removes and adds in one entry: that may be withdrawn.
        is_of_none = memory == self.journal.memory == 0 and self.node != ""
        added = incarnation_of(member)
        # Whose log comes as far as that entry may be the one that it added, and not know its id.
        is_later = node_of(member) == self.name and added > max(incarnation_of(self.node), self.journal.last_index)
        if is_of_none and is_later:
            self.take_farewell(peer, Farewell(message.term, added), self.node)
            if self.is_removed and not self.health.endswith(ADDED_AGAIN):
                self.health += ADDED_AGAIN

    def _is_meant(self, peer: str, message: Farewell, to_member: str) -> bool:
        member, memory = member_and_memory(to_member)
        if not self._may_know(peer) or self._is_overruled(message):
            return False
        if incarnation_of(member) == message.index:
            is_late = self.hears_leader() or message.term < max(self._led_term, self.journal.last_term)
            return memory in (0, self.journal.memory) and not is_late
        # Whoever says it may not know yet for which memory this node was added.
        is_said_to_it = memory == self.journal.memory or member == self.node
        return (
            is_said_to_it and incarnation_of(member) >= max(incarnation_of(self.node), 0) and message.term >= self.term
        )

    def _is_overruled(self, message: Farewell) -> bool:
        newest_index = self.configurations.newest_index
        if message.index >= newest_index:
            return False
        # One of an earlier term, which that leader does not have, is withdrawn.
        term = self.journal.term_at(newest_index)
        return term is None or term >= message.term
