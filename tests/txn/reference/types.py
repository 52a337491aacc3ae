"""The data types of the reference model."""

from collections.abc import Callable
from dataclasses import dataclass, field

from tallymq.txn.model.types import Coordinator
from tests.txn.reference.hold_queues import MessageId


@dataclass
class Half:
    """A half batch with one state per record. Only ordered topics have `key_hashes`. For `role`, see `cross_shard`."""

    index: int
    batch: int
    queue: int
    ids: list[MessageId]
    due_ms: list[int]
    producer_group: str
    principal: str
    next_check_ms: int
    states: list[str]
    key_hashes: tuple[int, ...]
    settled_ms: int = 0
    role: str = "alone"
    coordinator: Coordinator | None = None


OPEN = ("leased", "waiting", "behind")
"""The states of a message that a group has not finished."""


@dataclass
class Status:
    """One message of one group."""

    word: str
    attempt: int = 0
    lease: int = 0
    due_ms: int = 0
    is_postponed: bool = False


@dataclass
class Group:
    """One group on one queue: a status for every offset below `next_offset`."""

    next_offset: int
    by_offset: dict[int, Status] = field(default_factory=dict)
    lease_last: int = 0
    is_turn_of_new: bool = False

    def offsets(self, *words: str) -> list[int]:
        return [offset for offset, status in self.by_offset.items() if status.word in words]

    def watermark(self) -> int:
        return min(self.offsets(*OPEN), default=self.next_offset)

    def is_busy(self, key_hash: int, offset: int, key_at: Callable[[int], int]) -> bool:
        """Return whether the key has an unfinished message before this offset."""
        open_ = self.offsets(*OPEN)
        return any(other < offset and key_at(other) == key_hash for other in open_)

    def go_on(self, end: int, records_max: int, key_records_max: int, key_at: Callable[[int], int]) -> list[int]:
        """Advance over new messages until `records_max` can be leased, and return those."""
        free, given = list[int](), dict[int, int]()
        while len(free) < records_max and self.next_offset < end:
            offset, key_hash = self.next_offset, key_at(self.next_offset)
            self.next_offset += 1
            if key_hash not in given:
                given[key_hash] = key_records_max if self.is_busy(key_hash, offset, key_at) else 0
            if given[key_hash] == key_records_max:
                self.by_offset[offset] = Status("behind")
            else:
                given[key_hash] += 1
                self.by_offset[offset] = Status("waiting")
                free.append(offset)
        return free

    def behind_those(self, offsets: set[int], count: int, key_at: Callable[[int], int]) -> set[int]:
        """Return up to `count` next messages of the keys whose lock went to one of these offsets."""
        found: set[int] = set()
        for offset in offsets:
            if self.by_offset[offset].attempt == 0 and not self.by_offset[offset].is_postponed:
                behind = [other for other in sorted(self.offsets("behind")) if key_at(other) == key_at(offset)]
                found.update(behind[:count])
        return found

    def step_back(self, offsets: list[int], key_at: Callable[[int], int]) -> list[int]:
        """Fail leased messages. Return the first of each key, and requeue those leased behind it."""
        foremost: dict[int, int] = {}
        for offset in sorted(offsets):
            foremost.setdefault(key_at(offset), offset)
        firsts = [offset for key_hash, offset in foremost.items() if not self.is_busy(key_hash, offset, key_at)]
        for offset in self.offsets("leased"):
            if offset >= foremost.get(key_at(offset), offset + 1) and offset not in firsts:
                self.by_offset[offset] = Status("behind")
        return firsts

    def check_key_locks(self, key_at: Callable[[int], int]) -> None:
        """Assert that each key has a prefix of its messages in one lease, or only its first message waiting."""
        by_key: dict[int, list[Status]] = {}
        for offset in sorted(self.offsets(*OPEN)):
            by_key.setdefault(key_at(offset), []).append(self.by_offset[offset])
        for line in by_key.values():
            words = [status.word for status in line]
            assert words == sorted(words, key=("leased", "waiting", "behind").index), "not in turn"
            assert words.count("waiting") + len({s.lease for s in line if s.word == "leased"}) == 1, "one at a time"

    def grant_key_locks(self, now_ms: int, key_at: Callable[[int], int]) -> None:
        """Make every message that is no longer behind another one leasable."""
        taken: set[int] = set()
        if not self.offsets("behind"):
            return
        for offset, status in sorted(self.by_offset.items()):
            if status.word in OPEN:
                key_hash = key_at(offset)
                if status.word == "behind" and key_hash not in taken:
                    self.by_offset[offset] = Status("waiting", due_ms=now_ms)
                taken.add(key_hash)
