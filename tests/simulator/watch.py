"""Raft's safety invariants, checked during the run against what reached the disk rather than what a node believes.

- Election safety: each term has at most one leader. No node votes twice in a term, or sends a term or vote that a
  restart shows it had not stored.
- Log matching: entries with the same index and term are identical on all nodes, and so are their predecessors.
- Leader completeness: a new leader has every entry that any node applied in its term or an earlier one. A paused node
  may learn that it won a term that ended long ago.
- State machine safety: all nodes apply the same entry at an index, with the same results.
- Durability: an applied entry is on the stable storage of a majority and of the applying node. A restarted node finds
  everything that it synced, and a prefix of the rest.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING
from zlib import crc32

from tallymq.raftlog.membership import Configuration, is_configuration, split_address
from tallymq.raftlog.raft.messages import AppendEntries, AppendReply, Message, RequestVote, VoteReply
from tallymq.raftlog.wal.log import NodeLog
from tallymq.raftlog.wal.payloads import NOWHERE, Base, Position

if TYPE_CHECKING:
    from tests.simulator.node import Node
    from tests.simulator.world import World


class Violation(BaseException):
    """An invariant was violated. Not an Exception, which a shard would catch and hide by stopping."""


class ShardShadow:
    """A model of a shard's log: the terms of its entries (from index 1), its current term and its vote.

    `storage_id` is the storage ID that this state belongs to.
    """

    def __init__(self, term: int = 0, voted_for: str = "", terms: Sequence[int] = (), storage_id: int = 0) -> None:
        self.storage_id = storage_id
        self.term = term
        self.voted_for = voted_for
        self.terms = list(terms)

    def do(self, operation: tuple[str, int, str]) -> None:
        kind, number, voted_for = operation
        if kind == "base":
            self.terms = self.terms_after(number, int(voted_for))
        elif kind == "entry":
            self.terms.append(number)
        elif kind == "truncate":
            del self.terms[number - 1 :]
        else:
            self.term, self.voted_for = number, voted_for

    def terms_after(self, index: int, term: int) -> list[int]:
        """Return the terms after a new base. A matching log is kept; otherwise the earlier terms become unknown."""
        if len(self.terms) >= index and self.terms[index - 1] == term:
            return self.terms
        return [0] * (index - 1) + [term]

    def same(self, other: ShardShadow) -> bool:
        if (self.storage_id, self.term, self.voted_for) != (other.storage_id, other.term, other.voted_for):
            return False
        if len(self.terms) != len(other.terms):
            return False
        # 0 marks an entry before the base, whose term the log no longer knows.
        return all(one == two or not one or not two for one, two in zip(self.terms, other.terms, strict=True))


class Shadow:
    """A model of one node's disk: the synced state, and the operations written since, in order."""

    def __init__(self, shards: int) -> None:
        self.durable = [ShardShadow() for _ in range(shards)]
        self.since: list[tuple[int, int, tuple[str, int, str]]] = []
        # A synced record states that everything up to here is synced, so damage before this position cannot be mistaken
        # for a torn tail.
        self.stated: Position = NOWHERE
        # The end of what the node may have acknowledged, and of what it had when its high mark was last synced.
        self.acknowledged = self.marked = NOWHERE
        # Each shard's state under earlier storage IDs.
        self._former: dict[tuple[int, int], ShardShadow] = {}

    def synced(self, written: int) -> None:
        """Mark all group commits up to `written` as durable."""
        count = 0
        for round_number, shard, operation in self.since:
            if round_number > written:
                break
            self._do(shard, operation)
            count += 1
        del self.since[:count]

    def of(self, shard: int, storage_id: int) -> ShardShadow:
        """Return a shard's state under a storage ID: the current state, or the last one before it was lost."""
        if storage_id == self.durable[shard].storage_id:
            return self.durable[shard]
        return self._former.get((shard, storage_id), ShardShadow())

    def _do(self, shard: int, operation: tuple[str, int, str]) -> None:
        if operation[0] == "loss":
            self._begin_anew(shard, ShardShadow(storage_id=operation[1]))
        else:
            self.durable[shard].do(operation)

    def _begin_anew(self, shard: int, found: ShardShadow) -> None:
        before = self.durable[shard]
        self._former[shard, before.storage_id], self.durable[shard] = before, found

    def may_have(self, shard: int, storage_id: int) -> bool:
        """Return whether a restart may find this storage ID: the durable one, or one that the node adopted since."""
        since = [number for _, at, (kind, number, _) in self.since if (at, kind) == (shard, "loss")]
        return storage_id in (self.durable[shard].storage_id, *since)

    def forgot(self, shard: int, found: ShardShadow) -> None:
        """Reset a shard to the state that recovery found after damage, under a new storage ID."""
        self._begin_anew(shard, found)
        self.since = [item for item in self.since if item[1] != shard]

    def matches(self, found: list[ShardShadow]) -> bool:
        """Return whether recovery found the synced state plus a prefix of the rest, and adopt that as durable."""
        rest = list(self.since)
        while True:
            if all(map(ShardShadow.same, self.durable, found, strict=False)):
                self.since.clear()
                return True
            if not rest:
                return False
            _, shard, operation = rest.pop(0)
            self._do(shard, operation)


class WatchedLog(NodeLog):
    """The real log, which also reports appends to the shadow. Set `shadow` and `node` after `open`."""

    shadow: Shadow | None = None
    node: Node
    _stating: tuple[int, Position] = (0, NOWHERE)

    def append_entry(self, shard: int, index: int, term: int, payload: Sequence[bytes | memoryview]) -> None:
        super().append_entry(shard, index, term, payload)
        assert self.shadow is not None
        self.shadow.since.append((self.open_group_commit, shard, ("entry", term, "")))
        self.node.world.watch.appended(self, self.node, shard, index, term, payload)

    def append_truncate(self, shard: int, from_index: int) -> None:
        super().append_truncate(shard, from_index)
        assert self.shadow is not None
        self.shadow.since.append((self.open_group_commit, shard, ("truncate", from_index, "")))

    def append_base(self, shard: int, base: Base) -> None:
        super().append_base(shard, base)
        assert self.shadow is not None
        self.shadow.since.append((self.open_group_commit, shard, ("base", base.index, str(base.term))))

    def append_loss(self, shard: int, base: Base, storage_id: int) -> None:
        if self.shadow is not None:
            # Skipped during recovery, after which the shadow adopts the recovered state.
            self.node.world.watch.given_up(self.node, shard)
            self.shadow.since.append((self.open_group_commit, shard, ("loss", storage_id, "")))
        super().append_loss(shard, base, storage_id)

    def append_hard_state(self, shard: int, term: int, voted_for: str) -> None:
        super().append_hard_state(shard, term, voted_for)
        if self.shadow is None:
            # Recovery is discarding a shard; the shadow adopts the recovered state afterwards.
            return
        self.shadow.since.append((self.open_group_commit, shard, ("hard state", term, voted_for)))

    def write_group_commit(self, is_followed: Callable[[int], bool] | None = None) -> int | None:
        if not self._drafts:
            return None
        stated = self._writer.synced_end.position
        written = super().write_group_commit(is_followed)
        if written is not None:
            self._stating = (written, stated)
        return written

    def reached_disk(self, written: int) -> None:
        """Call after `sync` returns, which is when the bytes are durable regardless of the log's own bookkeeping."""
        assert self.shadow is not None
        self.shadow.synced(written)
        if self._stating[0] <= written:
            self.shadow.stated = max(self.shadow.stated, self._stating[1])


def observed(log: NodeLog, shards: int) -> list[ShardShadow]:
    """Return the state that a log reports."""
    found = []
    for shard in range(shards):
        state = log.shard_state(shard)
        terms = [log.term_at(shard, index) or 0 for index in range(1, state.last_index + 1)]
        found.append(ShardShadow(state.term, state.voted_for, terms, state.storage_id))
    return found


def _promising(node: Node, shard: int) -> tuple[int, str, int, int]:
    """Return the identity that votes and terms bind: a node's replica on one disk under one storage ID."""
    return shard, node.name, node.disk_life, node.shadow.durable[shard].storage_id


class Watch:
    """The invariants of one world."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._leaders: dict[tuple[int, int], str] = {}
        self._votes: dict[tuple[int, str, int, int, int], str] = {}
        self._said: dict[tuple[int, str, int, int], int] = {}
        self._entries: dict[tuple[int, int, int], tuple[int, int]] = {}
        # By shard and index: the entry, and the term of the first node seen to apply it. There may be gaps, because a
        # process can crash just after storing an entry's effects and resume with the next entry.
        self._applied: list[dict[int, tuple[tuple[int, int, int], int]]] = [{} for _ in range(world.shape.shards)]
        self.applied_count = 0
        self.losses = 0
        self.removals = 0

    def appended(
        self, log: NodeLog, node: Node, shard: int, index: int, term: int, payload: Sequence[bytes | memoryview]
    ) -> None:
        """Check log matching for one appended entry."""
        checksum = 0
        for piece in payload:
            checksum = crc32(piece, checksum)
        entry = (log.term_at(shard, index - 1) or 0, checksum)
        first = self._entries.setdefault((shard, index, term), entry)
        if payload and is_configuration(payload[0]):
            self._world.roster.appended(shard, index, term, b"".join(payload))
        if first != entry:
            raise Violation(f"log matching: {node.name} has another entry {index} of term {term} in shard {shard}")

    def sent(self, node: Node, shard: int, member: str, peer: str, message: Message) -> None:
        """Check and record a Raft message that a member sends."""
        kind = type(message)
        if kind is AppendEntries:
            self._leads(node, shard, message.term)
        elif kind is RequestVote or kind is VoteReply:
            if message.pre_vote:  # type: ignore[union-attr]
                return
            if kind is VoteReply and message.granted:  # type: ignore[union-attr]
                self._voted(node, shard, message.term, split_address(peer)[0])
            elif kind is RequestVote:
                self._voted(node, shard, message.term, member)
        disk = _promising(node, shard)
        if message.term > self._said.get(disk, 0):
            self._said[disk] = message.term
        if kind is AppendReply:
            self._announced(node, shard, message)  # type: ignore[arg-type]

    def _leads(self, node: Node, shard: int, term: int) -> None:
        if self._leaders.setdefault((shard, term), node.name) != node.name:
            raise Violation(
                f"election safety: {node.name} and {self._leaders[shard, term]} lead term {term} of {shard}"
            )

    def _voted(self, node: Node, shard: int, term: int, candidate: str) -> None:
        first = self._votes.setdefault((*_promising(node, shard), term), candidate)
        if first != candidate:
            raise Violation(f"{node.name} voted for {first} and {candidate} in term {term} of shard {shard}")

    def _announced(self, node: Node, shard: int, message: AppendReply) -> None:
        durable = node.shadow.durable[shard].terms
        index = message.synced_index
        if index and (index > len(durable) or node.log.term_at(shard, index) not in (durable[index - 1], None)):
            raise Violation(f"durability: {node.name} says {index} of shard {shard} is synced, that is {len(durable)}")

    def led(self, node: Node, shard: int) -> None:
        """Check leader completeness when a node becomes leader."""
        term = node.members[shard].term
        self._leads(node, shard, term)
        base_index = node.members[shard].base_index
        for index, ((entry_term, _, _), applied_term) in self._applied[shard].items():
            is_owed = index >= base_index and applied_term <= term
            if is_owed and node.log.term_at(shard, index) != entry_term:
                raise Violation(f"leader completeness: {node.name} leads term {term} of {shard} without entry {index}")

    def applies(self, node: Node, shard: int, index: int, term: int) -> None:
        """Check durability before an entry is applied."""
        own = node.shadow.durable[shard].terms
        if len(own) < index or own[index - 1] != term:
            raise Violation(f"durability: {node.name} applies {index} of shard {shard}, which is not synced there")
        if index not in self._applied[shard]:
            counting = self._world.roster.counting(shard, index, term)
            if not any(self._is_on_majority(found, shard, index, term) for found in counting):
                raise Violation(f"durability: {node.name} applies {index} of shard {shard}, which no majority holds")

    def _is_on_majority(self, found: Configuration, shard: int, index: int, term: int) -> bool:
        count = 0
        for place in found.voters:
            disk = self._world.roster.disk_of(shard, place.member)
            terms = self._world.nodes[place.node].shadows[disk].of(shard, place.storage_id).terms
            count += len(terms) >= index and terms[index - 1] in (term, 0)
        return 2 * count > len(found.voters)

    def applied_one(self, node: Node, shard: int, index: int, entry: tuple[int, int, int]) -> None:
        """Check state machine safety. `entry` is the term and the checksums of the payload and the results."""
        self.applied_count += 1
        first, _ = self._applied[shard].setdefault(index, (entry, node.members[shard].term))
        if first != entry:
            raise Violation(f"state machine safety: {node.name} applies {entry} at {index}, not {first}")

    def given_up(self, node: Node, shard: int) -> None:
        """Check that a node discards a replica only when it is no longer a member of the shard."""
        member = node.members[shard].member
        if member in self._world.roster.newest(shard).names:
            raise Violation(f"durability: {node.name} gives up shard {shard}, of which {member} is a member")
        self._world.note("given up", node.name, shard)
        self.removals += 1

    def started(self, node: Node) -> None:
        """Check the state that a node recovered from its disk."""
        found = observed(node.log, self._world.shape.shards)
        for shard, state in enumerate(found):
            if not node.shadow.may_have(shard, state.storage_id):
                if not node.damaged and not node.is_decayed:
                    raise Violation(f"{node.name} gives shard {shard} up, and nothing is damaged")
                self._world.note("lost memory", node.name, shard, state.storage_id)
                self.losses += 1
                node.shadow.forgot(shard, state)
        if not node.shadow.matches(found):
            raise Violation(f"durability: {node.name} does not find what it had synced")
        for shard, state in enumerate(found):
            said = self._said.get(_promising(node, shard), 0)
            if state.term < said:
                raise Violation(f"{node.name} starts in term {state.term} of shard {shard}, it spoke in term {said}")
            vote = self._votes.get((*_promising(node, shard), state.term))
            if vote is not None and state.voted_for != vote:
                raise Violation(f"{node.name} forgot its vote for {vote} in term {state.term} of shard {shard}")
