"""Who counts. The configuration is what the newest configuration entry in the log says, from the moment it is appended.

Rule 1: a truncation brings back the one before; a restart finds the newest in the log, else the base's, else the
founding one. The id that this node goes by is found the same way, but never one that its name had on an earlier disk.
Rule 2: learners are sent everything and counted nowhere. Who is no voter seeks no votes; whoever is asked answers, for
it may have been made a voter by an entry that it has not got yet.
Rule 3: a message from outside the configuration is heard only if its sender may have been added by an entry that is not
applied here yet, or is left out by one that is not and so may be withdrawn. One to an earlier incarnation of this
node is not heard: it was promised to by a disk that is gone. But what a leader of this term or a later one sends on is:
whoever was added had its former incarnations removed first, by an entry that such a leader has, so it speaks of an
entry that took the place of the one that had added this node, and was withdrawn. Only such a leader gives a name that
stays: anyone else may go by an entry that is withdrawn, and is answered under the id it used (`consensus_shard`).
Rule 4: a node that lost what it had said draws a number, its memory, and hears only what is said to a member of that
memory. All of those are itself, with all that it said, so it answers to whichever a message names: the entry that made
one of them may have been withdrawn.
Rule 5: who was removed, by an entry that a majority has, hears so from the leader (`consensus_farewell`), and campaigns
no more.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass

from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.membership import (
    Configuration,
    ConfigurationDamaged,
    Place,
    address,
    decode_configuration,
    incarnation_of,
    is_configuration,
    member_and_memory,
    node_of,
)
from tallymq.raftlog.raft.adapter import FOLLOWER, LEADER
from tallymq.raftlog.raft.messages import Farewell, Message, Payload
from tallymq.raftlog.raft.progress import Progress
from tallymq.raftlog.raft.state import Member


@dataclass(frozen=True, slots=True)
class Noted:
    """A configuration, the index of its entry (of the base, for what the base says), and its bytes ("" if founding)."""

    index: int
    configuration: Configuration
    payload: bytes


ADDRESSES_MAX = 64
"""More than a shard has members."""


class Configurations:
    """The configurations of one log, oldest first: the base's, then those of entries. Indexes are ascending."""

    def __init__(self, founding: Configuration, directory: bytes = b"") -> None:
        """`directory`: id of this node's own, b"" where that is not known."""
        self._founding = founding
        self._directory = directory
        self._noted = [Noted(0, founding, b"")]
        # Of those that were asked for since the list last changed: each message asks.
        self._addresses: dict[str, str] = {}

    @property
    def newest(self) -> Configuration:
        """The one that counts."""
        return self._noted[-1].configuration

    @property
    def newest_index(self) -> int:
        """Index of the entry it came with; 0 if the founding one counts."""
        return self._noted[-1].index

    def note(self, index: int, payload: Payload) -> None:
        """Add the configuration of an entry. Raises ConfigurationDamaged."""
        self._noted.append(Noted(index, decode_configuration(payload), bytes(payload)))
        self._addresses.clear()

    def truncate(self, from_index: int) -> bool:
        """Forget those of withdrawn entries; whether another one counts now."""
        before = len(self._noted)
        self._noted = [noted for noted in self._noted if noted.index < from_index]
        self._addresses.clear()
        return len(self._noted) != before

    def rebase(self, index: int, payload: bytes, *, is_anew: bool = False) -> None:
        """Begin with what the base says. Raises ConfigurationDamaged.

        b"" means the founding one where the log begins anew, else what is known of it here.
        """
        if payload:
            first = Noted(index, decode_configuration(payload), payload)
        else:
            first = Noted(0, self._founding, b"") if is_anew else self._at(index)
        self._noted = [first, *[noted for noted in self._noted if noted.index > index]]
        self._addresses.clear()

    def _at(self, index: int) -> Noted:
        # The oldest one stands for all that was before it.
        return next((noted for noted in reversed(self._noted) if noted.index <= index), self._noted[0])

    def payload_at(self, index: int) -> bytes:
        """Return the bytes of the one that counted at `index`, b"" for the founding one."""
        return self._at(index).payload

    def before(self, index: int) -> Configuration:
        """Return the one that counted just before `index`."""
        return self._at(index - 1).configuration

    def index_at(self, index: int) -> int:
        """Return the index of the entry by which those counted that counted at `index`, 0 for the founding one."""
        return self._at(index).index

    def may_count(self, member: str, applied_index: int) -> bool:
        """Return whether a member is in the last applied configuration, or in one that a truncation may bring back."""
        first = self._at(applied_index).index
        return any(member in noted.configuration.names for noted in self._noted if noted.index >= first)

    def own(self, node: str, memory: int) -> str:
        """Return the latest member id that this node had with that memory and its present disk, "" if it had none."""
        found = [noted.configuration.place_on(node) for noted in reversed(self._noted)]
        places = [place for place in found if place is not None]
        # An earlier entry may name the same member without its directory.
        former = {place.member for place in places if not self._is_of_this_disk(place)}
        return next((p.member for p in places if p.memory == memory and p.member not in former), "")

    def _is_of_this_disk(self, place: Place) -> bool:
        if self._founding.voters:
            # Founders go by their name from the start, and are turned away where that is another's by now.
            return True
        # Who joined with an empty disk reads of its former self in the others' log.
        if incarnation_of(place.member) == 0:
            return False
        return not (place.directory and self._directory) or place.directory == self._directory

    def applied_incarnation(self, node: str, applied_index: int) -> int:
        """Return the incarnation under which a node was known last, of what is applied; 0 if it was not."""
        found = (noted.configuration.place_on(node) for noted in reversed(self._noted) if noted.index <= applied_index)
        return next((max(incarnation_of(place.member), 0) for place in found if place is not None), 0)

    def was_added(self, node: str, memory: int, applied_index: int) -> bool:
        """Return whether one of those applied names a node for that memory; a later one may leave it out."""
        first = self._at(applied_index).index
        places = (noted.configuration.place_on(node) for noted in self._noted if noted.index <= first)
        return any(place is not None and place.memory == memory for place in places)

    def address_of(self, member: str) -> str:
        """Return how to address a member, former ones among them."""
        known = self._addresses.get(member)
        if known is None:
            found = (noted.configuration.place(member) for noted in reversed(self._noted))
            known = next((address(member, place.memory) for place in found if place is not None), member)
            # Who is no member is nobody's whom this node writes to often; strangers must not fill the memory.
            if len(self._addresses) < ADDRESSES_MAX:
                self._addresses[member] = known
        return known


class Configured(Member):
    """Knows who counts, and keeps it in step with the log."""

    configurations: Configurations

    def restore_configuration(
        self, founding: Configuration, applied: Iterable[tuple[int, bytes]], directory: bytes = b""
    ) -> None:
        """Find what counts: `applied` are those of applied entries; what lies behind them is looked for in the log."""
        self.configurations = Configurations(founding, directory)
        self.is_removed = False
        try:
            for index, payload in applied:
                self.configurations.note(index, payload)
            self.configurations.rebase(self.journal.base_index, self.journal.base_configuration)
            for index in range(self.applied_index + 1, self.journal.last_index + 1):
                if self.journal.begins_as_configuration(index):
                    self.configurations.note(index, self.journal.read(index))
        except (BodyDamaged, ConfigurationDamaged) as error:
            self.stop(f"who the members are cannot be told: {error}")
        self.rename(self.configurations.own(self.name, self.journal.memory))
        self._take_effect()

    # What counts

    def has_quorum(self, members: Collection[str]) -> bool:
        """Return whether these are more than half of the voters."""
        return 2 * len(self.voters & set(members)) > len(self.voters)

    @property
    def is_voter(self) -> bool:
        """Whether this node counts, and may lead."""
        return self.node in self.voters and not self.is_removed

    @property
    def is_alone(self) -> bool:
        """Whether this node is the only voter."""
        return self.voters == {self.node}

    def hears(
        self,
        peer: str,
        to_member: str,
        *,
        is_later_term: bool = False,
        is_answer: bool = False,
        is_of_leader: bool = False,
    ) -> bool:
        """Return whether a message from `peer` to that member id ("" if it says none) is for this node.

        `is_of_leader`: by a leader whose term is not older than this node's, as only a leader says it.
        """
        if not self._may_know(peer):
            return False
        if not to_member:
            return bool(self.node)
        to_member, memory = member_and_memory(to_member)
        if is_answer and not memory and to_member == self.node:
            # Whoever answers may not know yet for which memory the one that asked was added.
            return bool(self.node)
        if memory != self.journal.memory:
            # Said to what this node was before it lost what it had said, or to what it is not any more.
            return False
        if to_member == self.node:
            return True
        incarnation = incarnation_of(to_member)
        if node_of(to_member) != self.name or incarnation <= self._floor(memory, is_of_leader=is_of_leader):
            return False
        if self.role != FOLLOWER and not is_later_term:
            return False
        # Added anew, by an entry that may not be here yet. What was said under the former id stays with that id.
        self.rename(to_member)
        # Who is out would not ask again whether it is, if a name that does not stay had brought it back.
        self.is_removed = self.is_removed and not is_of_leader
        return True

    def _floor(self, memory: int, *, is_of_leader: bool) -> int:
        """Return up to which incarnation an id of this node may be that of a disk that is gone."""
        if memory:
            return 0
        if is_of_leader:
            return self.configurations.applied_incarnation(self.name, self.applied_index)
        return max(incarnation_of(self.node), 0)

    def pass_on(self, peer: str, message: Message) -> None:
        """Hand on a message, with the memory that the member was added for."""
        super().pass_on(self.configurations.address_of(peer), message)

    def _may_know(self, peer: str) -> bool:
        # A leader that an entry here leaves out leads until that entry is applied.
        if peer in self.peers or (peer and peer == self.leader):
            return True
        if node_of(peer) == self.name or incarnation_of(peer) < 0:
            return False
        if self.configurations.may_count(peer, self.applied_index):
            # Left out by an entry that may be withdrawn yet: perhaps by this very peer, as the next leader.
            return True
        # What is not applied here may be withdrawn, and its index be that of the entry that truly added the sender.
        return not self.voters or incarnation_of(peer) > self.configurations.index_at(self.applied_index)

    # Keeping in step with the log

    def append(self, term: int, payload: Payload) -> int:
        """Append an entry; a configuration takes effect. Raises ConfigurationDamaged, then nothing was appended."""
        if not is_configuration(payload):
            return self.journal.append(term, (payload,))
        self.configurations.note(self.journal.last_index + 1, payload)
        index = self.journal.append(term, (payload,))
        self._take_effect()
        return index

    def truncate(self, from_index: int) -> None:
        """Drop entries; a configuration among them never was."""
        super().truncate(from_index)
        if self.configurations.truncate(from_index):
            self._take_effect()

    def rebase(self) -> None:
        """Take over where the log begins now, and who counted there."""
        generation = self.journal.generation
        self.journal.rebase()
        is_anew = self.journal.generation != generation
        # What the log lost behind its new base is gone here too.
        self.configurations.truncate(self.journal.last_index + 1)
        try:
            base = self.journal.base_configuration
            self.configurations.rebase(self.journal.base_index, base, is_anew=is_anew)
        except ConfigurationDamaged as error:
            self.stop(f"who the members are cannot be told: {error}")
        self._take_effect()

    def _take_effect(self) -> None:
        newest = self.configurations.newest
        self.voters = newest.voter_names
        own = self.configurations.own(self.name, self.journal.memory)
        is_later = own != self.node and incarnation_of(own) >= incarnation_of(self.node)
        # Who is out may have an entry that is withdrawn, and with it a name.
        if own and is_later and not self.is_removed:
            self.rename(own)
        self.set_peers(newest.names - {self.node})
        if self.role == LEADER:
            now_ms = self.now_ms()
            known = self.progress
            self.progress = {
                peer: known.get(peer) or Progress(self.journal.last_index + 1, now_ms) for peer in self.peers
            }
            self.heartbeat_due_ms = min(self.heartbeat_due_ms, now_ms)
        self._on_configuration(newest)

    def tell_removed(self, index: int) -> None:
        """On the leader, once the configuration at `index` is applied: tell those it left out that they are out."""
        now = self.configurations.newest.names
        for place in self.configurations.before(index).places:
            # An id that this node went by before is left out too, and nobody goes by it any more.
            if place.member not in now and place.node != self.name:
                self.outbox.post(place.member, Farewell(self.term, index))
