"""Reads and edits the state of a stopped shard."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from tallymq.txn.messages.transaction import append_visible
from tallymq.txn.model import keys
from tallymq.txn.model.draft import Draft, decode, reading
from tallymq.txn.model.state import HalfState, Mark
from tallymq.txn.model.types import Effect, Struct, View

PAGE = 1_024
"""Keys per read, and per step of a removal."""


@dataclass(frozen=True)
class StoppedShard:
    """A state that ends with the entry at `last_index`, stamped `last_ms`. Edits are stamped with the new `epoch`.

    `write` stores effects atomically, and `view` then shows them.
    """

    number: int
    view: View
    write: Callable[[Sequence[Effect]], None]
    last_index: int
    last_ms: int
    epoch: int

    def get[S: Struct](self, key: bytes, kind: type[S]) -> S | None:
        """Return the value of `key`, or None."""
        return reading(self.view).get(key, kind)

    def scan[S: Struct](self, prefix: bytes, kind: type[S]) -> Iterator[tuple[bytes, S]]:
        """Yield all pairs under a prefix. A value may predate edits that were made during the scan."""
        start = prefix
        while page := self.view.range(start, keys.end_of(prefix), PAGE):
            yield from ((key, decode(value, kind)) for key, value in page)
            start = page[-1][0] + b"\0"

    def in_doubt(self) -> Iterator[HalfState]:
        """Yield the half batches that are still in doubt when the scan reaches them, oldest first."""
        for key, _ in self.scan(keys.IN_DOUBT, Mark):
            half = self.get(keys.half_key(*keys.half_name(key)), HalfState)
            if half is not None and half.next_check_ms:
                yield half

    @contextmanager
    def edit(self) -> Iterator[Draft]:
        """Yield a draft, and store it when the block ends."""
        draft = Draft(self.view, self.last_index + 1, self.epoch, metadata_shard=False)
        yield draft
        append_visible(draft)
        self.write(draft.effects())
