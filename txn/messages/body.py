"""Reference counts that tell the log which Raft entries still hold needed record batches.

The *bodies* of a Raft entry are the bytes of its record batches. They are needed exactly as long as a queue entry, a
delayed or held record, a half batch or a dead letter refers to them (`Draft.need_body`). A half batch keeps its
reference until its HalfState expires. In-flight messages need no reference of their own, because trimming never removes
their queue entries.
"""

from tallymq.txn.model import keys
from tallymq.txn.model.types import View

_INDEX_MAX = (1 << 64) - 1


def needed_bodies(view: View, after_index: int, limit: int, until_index: int = _INDEX_MAX) -> list[int]:
    """Return at most `limit` indexes in (`after_index`, `until_index`] whose bodies are needed, in ascending order.

    `until_index` bounds the work, because the store must skip the tombstone of every deleted count.
    """
    start = keys.body_key(after_index + 1)
    end = keys.body_key(until_index + 1) if until_index < _INDEX_MAX else keys.end_of(keys.BODIES)
    return [keys.first_number(key) for key, _ in view.range(start, end, limit)]


def is_body_needed(view: View, index: int) -> bool:
    """Return whether any state refers to the bodies of a Raft entry."""
    return view.get(keys.body_key(index)) is not None
