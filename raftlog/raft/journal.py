"""One shard's view of the node's log. It implements pysyncobj's journal interface and adds durability tracking.

- The journal presents the log's base as its first entry, although no such entry is stored. Until a prefix is dropped,
  the base has index 0 and term 0 on every node, and the first real entry has index 1. Without this placeholder,
  pysyncobj would create a first entry of its own.
- An entry is durable once its own group commit is synced. A high-water index alone would be wrong after a truncation,
  because a new entry at an old index would seem to be durable already.
- The base moves only in `rebase`. Between appending a snapshot's base and that call, the journal is frozen.
- The journal stores nothing outside the node's log. The commit index is not stored at all, so after a restart it cannot
  lie beyond the end of the log.
"""

from bisect import bisect_left
from collections.abc import Sequence

from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.membership import MARK, is_configuration
from tallymq.raftlog.raft.messages import Payload
from tallymq.raftlog.wal.log import NodeLog
from tallymq.raftlog.wal.payloads import Base
from tallymq.raftlog.wal.shard_log import ShardLogState

EntryHead = tuple[bytes, int, int]
"""An entry as pysyncobj's stock methods expect it: command (always empty), index, term."""


class Journal:
    """The log of one shard. Appends join the open group commit; `synced_index` tells what survives a power failure."""

    def __init__(self, log: NodeLog, shard: int) -> None:
        state = log.shard_state(shard)
        self._log = log
        self._shard = shard
        self.is_discarding = False
        """Whether the record that discards the replica has been appended, but `rebase` has not been called yet."""
        self._read_ends(state)
        self._term = state.term
        self._voted_for = state.voted_for
        self._hard_state_group_commit = 0
        # Everything found when the log was opened is durable. The scan in `synced_index` starts after it.
        self._synced_index = state.last_index
        # The last synced group commit at the time of the previous scan. No further entry can be durable until a later
        # group commit is synced.
        self._scanned_group_commit = -1

    def _read_ends(self, state: ShardLogState) -> None:
        self.base_index = state.base_index
        self.base_term = state.base_term
        self.last_index = state.last_index
        self.last_term = state.last_term
        self.base_configuration = state.configuration
        self.generation = state.generation
        self.storage_id = state.storage_id

    # The base

    @property
    def shard(self) -> int:
        """The shard's number."""
        return self._shard

    @property
    def is_switching(self) -> bool:
        """Whether the log has a new base (a snapshot's, or a reset) that this journal has not switched to yet.

        Until `rebase`, nothing is appended, truncated or counted as newly durable.
        """
        return self.is_discarding or self._log.base_index(self._shard) != self.base_index

    def rebase(self) -> None:
        """Reload the log's bounds after its base moved, because a snapshot was synced or a prefix was dropped."""
        self.is_discarding = False
        self._read_ends(self._log.shard_state(self._shard))
        # Everything up to the base is durable. Later entries are either already known to be durable, or are scanned
        # again.
        self._synced_index = max(min(self._synced_index, self.last_index), self.base_index)
        self._scanned_group_commit = -1

    def discard_replica(self, storage_id: int) -> None:
        """Reset the log to empty, with a new state generation and storage ID. Call `rebase` once that is durable.

        The next generation of the state may already hold part of a snapshot, so the reset skips that generation.
        """
        self._log.append_loss(self._shard, Base(generation=self.generation + 2), storage_id)
        self.is_discarding = True

    # Durability

    def synced_index(self) -> int:
        """Return the highest index up to which all entries are known to be synced."""
        if self._synced_index == self.last_index:
            return self._synced_index
        synced_group_commit = self._log.synced_group_commit
        if synced_group_commit == self._scanned_group_commit or self.is_switching:
            return self._synced_index
        self._scanned_group_commit = synced_group_commit
        while self._synced_index < self.last_index:
            if self._log.group_commit_of(self._shard, self._synced_index + 1) > synced_group_commit:
                break
            self._synced_index += 1
        return self._synced_index

    def hard_state_synced(self) -> bool:
        """Return whether the current term and vote would survive a power failure."""
        return self._hard_state_group_commit <= self._log.synced_group_commit

    def unpin_lost_state(self) -> None:
        """Allow the segments from before the shard's reset to be deleted.

        Call this once no quorum depends on the state that this replica lost.
        """
        self._log.unpin_pre_reset(self._shard)

    # Entries

    def append(self, term: int, payload: Sequence[Payload]) -> int:
        """Append an entry and return its index."""
        self._check_not_switching()
        index = self.last_index + 1
        self._log.append_entry(self._shard, index, term, payload)
        self.last_index, self.last_term = index, term
        return index

    def truncate(self, from_index: int) -> None:
        """Delete the entries from `from_index` on. Their replacements are durable only after their own sync."""
        self._check_not_switching()
        if not self.base_index < from_index <= self.last_index:
            raise ValueError(f"cannot truncate at {from_index}: the log has ({self.base_index}, {self.last_index}]")
        self._log.append_truncate(self._shard, from_index)
        self.last_term = self.term_known(from_index - 1)
        self.last_index = from_index - 1
        self._synced_index = min(self._synced_index, self.last_index)

    def _check_not_switching(self) -> None:
        if self.is_switching:
            raise RuntimeError(f"the log of shard {self._shard} has a new base that the journal has not switched to")

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at `index`, or None if the log has no such entry."""
        if index == self.last_index:
            return self.last_term
        if index == self.base_index:
            return self.base_term
        if not self.base_index < index <= self.last_index:
            return None
        return self._log.term_at(self._shard, index)

    def term_known(self, index: int) -> int:
        """Return the term of an entry that must exist."""
        term = self.term_at(index)
        if term is None:
            raise LookupError(f"no entry {index} in ({self.base_index}, {self.last_index}]")
        return term

    def first_of_term(self, index: int, from_index: int) -> int:
        """Return the lowest index, not below `from_index`, that has the same term as `index`."""
        term = self.term_known(index)
        # Terms never decrease along a log, so a binary search finds the start of the term.
        return bisect_left(range(index), term, lo=min(from_index, index), key=self.term_known)

    def read(self, index: int) -> Payload:
        """Return the payload of the entry at `index`."""
        return self._log.read_entry(self._shard, index)

    def is_configuration_at(self, index: int) -> bool:
        """Return whether the entry at `index` is a configuration. Only its first bytes are read."""
        try:
            return is_configuration(self._log.read_slice(self._shard, index, 0, len(MARK)))
        except BodyDamaged:
            # The entry is either shorter than the mark or damaged. A full read tells which.
            return is_configuration(self.read(index))

    # Term and vote

    def set_hard_state(self, term: int, voted_for: str) -> None:
        """Write term and vote to the open group commit. `hard_state_synced` is False until that is durable."""
        self._hard_state_group_commit = self._log.open_group_commit
        self._log.append_hard_state(self._shard, term, voted_for)
        self._term, self._voted_for = term, voted_for

    # pysyncobj's journal interface

    def __len__(self) -> int:
        return self.last_index - self.base_index + 1

    def __getitem__(self, position: int) -> EntryHead:
        if position == -1:
            return b"", self.last_index, self.last_term
        index = self.base_index + position
        return b"", index, self.term_known(index)

    def getCurrentTerm(self) -> int:  # noqa: N802 - pysyncobj's name
        """Return the current term."""
        return self._term

    def getVotedForNodeId(self) -> str | None:  # noqa: N802 - pysyncobj's name
        """Return the member that this node voted for in the current term."""
        return self._voted_for or None

    def getRaftCommitIndex(self) -> int:  # noqa: N802 - pysyncobj's name
        """Return the base. The commit index is never stored, so it cannot lie beyond a log that lost its tail."""
        return self.base_index

    def setCurrentTerm(self, term: int, voted_for: str | None) -> None:  # noqa: N802 - pysyncobj's name
        """Write term and vote."""
        self.set_hard_state(term, voted_for or "")

    def deleteEntriesFrom(self, position: int) -> None:  # noqa: N802 - pysyncobj's name
        """Truncate at a position relative to the base."""
        self.truncate(self.base_index + position)
