"""The in-memory broker's only shard: the state machine's keys in a sorted map, and the message bodies."""

from bisect import bisect_left, insort
from collections.abc import Iterator, Sequence

from tallymq.exceptions import MemoryFull
from tallymq.proto.broker_logic.model import Transaction
from tallymq.txn import machine
from tallymq.txn.model.answers import HalfInfo
from tallymq.txn.model.bits import numbers
from tallymq.txn.model.commands import Command, Entry
from tallymq.txn.model.outcomes import Prepared, Result, Stored
from tallymq.txn.model.types import Delete, Effect, Put, Reference
from tallymq.txn.queries import lookup

PAGE = 1_000


class SortedView:
    """The state machine's key-value view. `size_bytes` counts all keys and values."""

    def __init__(self) -> None:
        self._values: dict[bytes, bytes] = {}
        self._keys: list[bytes] = []
        self.size_bytes = 0

    def get(self, key: bytes) -> bytes | None:
        """Return a key's value, or None."""
        return self._values.get(key)

    def range(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Return up to `limit` pairs with keys in [start, end)."""
        low = bisect_left(self._keys, start)
        high = min(bisect_left(self._keys, end), low + limit)
        return [(key, self._values[key]) for key in self._keys[low:high]]

    def put(self, key: bytes, value: bytes) -> None:
        """Write one pair."""
        known = self._values.get(key)
        if known is None:
            insort(self._keys, key)
            self.size_bytes += len(key) + len(value)
        else:
            self.size_bytes += len(value) - len(known)
        self._values[key] = value

    def delete(self, key: bytes) -> None:
        """Delete a key, if present."""
        value = self._values.pop(key, None)
        if value is not None:
            del self._keys[bisect_left(self._keys, key)]
            self.size_bytes -= len(key) + len(value)


class Shard:
    """Applies each command as its own log entry. Callers hold the broker's lock."""

    number = 0

    def __init__(self, bytes_max: int) -> None:
        self.view = SortedView()
        self.index = 0
        self._stamped_ms = 0
        self._bytes_max = bytes_max
        self._bodies: dict[int, tuple[bytes, ...]] = {}
        self._bodies_bytes = 0

    @property
    def size_bytes(self) -> int:
        """The size of the state and the bodies."""
        return self.view.size_bytes + self._bodies_bytes

    def apply(self, command: Command, now_ms: int, bodies: Sequence[bytes] = ()) -> tuple[Result, list[Effect]]:
        """Apply a command and return its result and notices. `bodies` has one entry for each of its batches.

        Raises MemoryFull, with nothing changed, if the bodies do not fit.
        """
        size = sum(map(len, bodies))
        if bodies and self.size_bytes + size > self._bytes_max:
            self._forget_bodies()
            if self.size_bytes + size > self._bytes_max:
                raise MemoryFull(
                    f"The broker in memory holds {self.size_bytes} bytes of at most {self._bytes_max}; "
                    f"{size} more do not fit."
                )
        self.index += 1
        # Entry timestamps never decrease.
        self._stamped_ms = max(self._stamped_ms, now_ms)
        (result,), effects = machine.apply(self.view, Entry(self.index, self._stamped_ms, (command,)))
        notices: list[Effect] = []
        for effect in effects:
            if isinstance(effect, Put):
                self.view.put(effect.key, effect.value)
            elif isinstance(effect, Delete):
                self.view.delete(effect.key)
            else:
                notices.append(effect)
        if isinstance(result, Stored | Prepared) and not result.repeated:
            self._bodies[self.index] = tuple(bodies)
            self._bodies_bytes += size
        return result, notices

    def read(self, reference: Reference) -> bytes:
        """Return a batch as it was stored."""
        return self._bodies[reference.index][reference.batch]

    def transaction(self, half: HalfInfo, record: int) -> Transaction:
        """Return one transaction of a half batch, with its decision."""
        decision = next((each for each in half.decisions if each.bits >> record & 1), None)
        return Transaction(self.number, half, record, decision)

    def transactions(self) -> Iterator[tuple[HalfInfo, int]]:
        """Yield each transaction's half batch and first record, oldest first."""
        after = (0, 0)
        while page := lookup.halves(self.view, after, False, PAGE):
            after = (page[-1].index, page[-1].batch)
            yield from ((half, record) for half in page for record in numbers(half.transactions))

    def _forget_bodies(self) -> None:
        """Free the bodies that the state machine no longer references."""
        for index in [each for each in self._bodies if not lookup.is_body_needed(self.view, each)]:
            self._bodies_bytes -= sum(map(len, self._bodies.pop(index)))
