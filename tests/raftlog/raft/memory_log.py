"""An in-memory log with group commits and power failures: the part of `raftlog.log.NodeLog` that Raft uses."""

import random
from dataclasses import dataclass, field

from tallymq.raftlog.errors import BodyDamaged


@dataclass
class ShardLogInMemory:
    """`entries` starts at index 1. Those up to the base are kept for the tests, and hidden from Raft."""

    term: int = 0
    voted_for: str = ""
    entries: list[tuple[int, bytes]] = field(default_factory=list)
    base_index: int = 0
    base_term: int = 0
    generation: int = 0
    configuration: bytes = b""
    storage_id: int = 0

    def holds(self, index: int) -> bool:
        return self.base_index < index <= self.last_index

    @property
    def last_index(self) -> int:
        return len(self.entries)

    @property
    def last_term(self) -> int:
        return self.entries[-1][0] if self.entries else 0

    def _rebase(self, index: int, term: int, generation: int, configuration: bytes, history: list) -> None:
        """`history` holds the entries that the snapshot covers. It is empty when a prefix is dropped."""
        if history and (len(self.entries) < index or self.entries[index - 1][0] != term):
            self.entries = list(history)
        assert self.entries[index - 1][0] == term, "the entry at the base is unchanged"
        self.base_index, self.base_term = index, term
        self.generation, self.configuration = generation, configuration

    def replay(self, record: tuple) -> None:
        kind = record[0]
        if kind == "entry":
            _, index, term, payload = record
            assert index == len(self.entries) + 1, "entries are appended without gaps"
            self.entries.append((term, payload))
        elif kind == "truncate":
            assert record[1] > self.base_index, "entries below the base are never truncated"
            del self.entries[record[1] - 1 :]
        elif kind == "loss":
            _, index, self.storage_id, self.generation = record
            del self.entries[index:]
            self.base_index, self.base_term = index, self.entries[-1][0] if index else 0
        elif kind == "base":
            self._rebase(*record[1:])
        else:
            self.term, self.voted_for = record[1:]


class MemoryLog:
    """`durable` is what certainly survives a power failure. `cut` returns the log that is found after one."""

    def __init__(self, records: list[tuple[int, tuple]] | None = None) -> None:
        self.open_group_commit = 1
        self.synced_group_commit = 0
        self._records: list[tuple[int, int, tuple]] = []
        self._recovered = list(records or [])
        self._shards: dict[int, ShardLogInMemory] = {}
        self._durable: dict[int, ShardLogInMemory] = {}
        self._rounds: dict[int, list[int]] = {}
        for shard, record in self._recovered:
            self._replay(self._shards, shard, record)
            self._replay(self._durable, shard, record)
        for shard, state in self._shards.items():
            self._rounds[shard] = [0] * len(state.entries)
        self._replayed = 0
        # Shards whose lost state has been unpinned.
        self.let_gone: list[int] = []

    @staticmethod
    def _replay(shards: dict[int, ShardLogInMemory], shard: int, record: tuple) -> None:
        shards.setdefault(shard, ShardLogInMemory()).replay(record)

    def _append(self, shard: int, record: tuple) -> None:
        self._records.append((self.open_group_commit, shard, record))
        self._replay(self._shards, shard, record)
        rounds = self._rounds.setdefault(shard, [])
        if record[0] == "entry":
            rounds.append(self.open_group_commit)
        elif record[0] == "truncate":
            del rounds[record[1] - 1 :]
        elif record[0] == "loss":
            del rounds[record[1] :]
        elif record[0] == "base":
            last = self._shards[shard].last_index
            rounds[:] = [*rounds, *[self.open_group_commit] * last][:last]

    # Called by Raft

    def append_entry(self, shard, index, term, payload) -> None:
        self._append(shard, ("entry", index, term, b"".join(payload)))

    def append_truncate(self, shard, from_index) -> None:
        self._append(shard, ("truncate", from_index))

    def append_hard_state(self, shard, term, voted_for) -> None:
        self._append(shard, ("hard", term, voted_for))

    def append_base(self, shard, index, term, generation, configuration, history) -> None:
        """Append a snapshot's base. Later entries are kept if the entry at the base has that term."""
        assert index > self._shards[shard].base_index
        self._append(shard, ("base", index, term, generation, configuration, history))

    def drop_prefix(self, shard, index, term, configuration) -> None:
        """Drop a prefix of applied entries."""
        generation = self._shards[shard].generation
        self._append(shard, ("base", index, term, generation, configuration, []))

    def lose(self, shard, index, storage_id) -> None:
        """Do what `recovery` does with a damaged log: keep the applied entries and drop everything else."""
        self._append(shard, ("loss", index, storage_id, self.shard_state(shard).generation))
        self.sync_all()

    def append_loss(self, shard, base, storage_id) -> None:
        """Give up the replica, and keep nothing."""
        state = self._shards[shard]
        self._append(shard, ("loss", base.index, storage_id, base.generation))
        self._append(shard, ("hard", state.term, state.voted_for))

    def shard_state(self, shard) -> ShardLogInMemory:
        return self._shards.setdefault(shard, ShardLogInMemory())

    def base_index(self, shard) -> int:
        return self.shard_state(shard).base_index

    def term_at(self, shard, index):
        state = self._shards[shard]
        if index == state.base_index:
            return state.base_term
        return state.entries[index - 1][0] if state.holds(index) else None

    def group_commit_of(self, shard, index):
        self._must_hold(shard, index)
        return self._rounds[shard][index - 1]

    def read_entry(self, shard, index):
        self._must_hold(shard, index)
        return self._shards[shard].entries[index - 1][1]

    def read_slice(self, shard, index, start, length):
        found = self.read_entry(shard, index)[start : start + length]
        if len(found) != length:
            raise BodyDamaged(f"entry {index} is shorter")
        return found

    def _must_hold(self, shard, index) -> None:
        if not self._shards[shard].holds(index):
            raise IndexError(f"shard {shard} has no entry {index}")

    def applied(self, shard, index) -> None:
        """Do nothing: this log has nothing to release."""

    def location_pair(self, shard, index):
        return b"\x03%d/%d" % (shard, index), b"somewhere"

    def unpin_pre_reset(self, shard) -> None:
        self.let_gone.append(shard)

    # Called by the host and the disk

    def write_group_commit(self) -> int | None:
        if not self._records or self._records[-1][0] != self.open_group_commit:
            return None
        self.open_group_commit += 1
        return self.open_group_commit - 1

    def note_synced(self, round_number: int) -> None:
        self.synced_group_commit = max(self.synced_group_commit, round_number)
        while self._replayed < len(self._records) and self._records[self._replayed][0] <= self.synced_group_commit:
            _, shard, record = self._records[self._replayed]
            self._replay(self._durable, shard, record)
            self._replayed += 1

    def sync_all(self) -> None:
        written = self.write_group_commit()
        if written is not None:
            self.note_synced(written)

    def durable(self, shard: int) -> ShardLogInMemory:
        return self._durable.setdefault(shard, ShardLogInMemory())

    def cut(self, chance: random.Random | None = None) -> MemoryLog:
        """Return the log after a power failure: everything synced, plus a random prefix of the rest."""
        unsynced = len(self._records) - self._replayed
        kept = self._replayed + (chance.randint(0, unsynced) if chance else 0)
        return MemoryLog([*self._recovered, *[(shard, record) for _, shard, record in self._records[:kept]]])
