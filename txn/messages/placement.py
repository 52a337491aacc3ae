"""Choosing the queue in which a record becomes visible, which may differ from the queue that its batch names.

While a record is in doubt, delayed or in a hold queue, it belongs to the queue that its batch names. Two kinds of topic
move the record when it becomes visible:

- A priority topic has sets of ten queues, one queue per priority. The record goes to the queue for its priority in the
  same set.
- On a key-ordered topic that has grown, batches still name the queues that the topic was created with. The record goes
  to the queue that owns its key at that moment. So a key keeps one hold queue, however often the topic grows.

All queues involved are on one shard.

The broker accepts every queue count that a topic has had, because rejecting an old one would fail retries and reorder
pipelined frames. A queue for each priority keeps cursors and retention unchanged.
"""

from msgspec.structs import replace

from tallymq.txn.model import bits, keys
from tallymq.txn.model.state import QueueState, Source
from tallymq.txn.model.types import PRIORITIES

_DIGITS = [bytes(ord("1") if value == priority else ord("0") for value in range(256)) for priority in range(PRIORITIES)]
"""For each priority, a `bytes.translate` table that maps that priority to "1" and every other byte to "0"."""

Parts = dict[int, tuple[int, bytes]]
"""Maps queue numbers to their records of one batch, as a bit set and packed key hashes."""


def queue_of_priority(number: int, priority: int) -> int:
    """Return the queue for a priority, within the set of ten queues that contains queue `number`."""
    return number - number % PRIORITIES + priority


def parts_of(queue: QueueState, number: int, source: Source, selected: int, key_hashes: bytes) -> Parts:
    """Divide the `selected` records among the queues in which they become visible, highest priority first.

    `key_hashes` has the packed key hashes of the selected records.
    """
    if source.priorities:
        found = _by_priority(source.priorities, selected)
        return {queue_of_priority(number, priority): (records, b"") for priority, records in found.items()}
    if queue.split is None or not key_hashes:
        return {number: (selected, key_hashes)}
    hashes: dict[int, dict[int, bytes]] = {}
    for position, record in enumerate(bits.numbers(selected)):
        packed = keys.packed_part(key_hashes, position)
        target = keys.number_at(packed, 0) % queue.split.queue_count
        hashes.setdefault(target, {})[record] = packed
    return {target: (bits.of(records), b"".join(records.values())) for target, records in hashes.items()}


def narrowed(source: Source, selected: int) -> Source:
    """Return the source to store for the `selected` records. If they share a priority, it holds only that one byte."""
    found = {source.priorities[record] for record in bits.numbers(selected)}
    return replace(source, priorities=bytes(found)) if len(found) == 1 else source


def _by_priority(priorities: bytes, selected: int) -> dict[int, int]:
    """Return the `selected` records of each priority. `priorities` has a byte for each record, or one for all."""
    if len(priorities) == 1:
        return {priorities[0]: selected}
    # Parsing a binary number avoids a loop over the records. Record 0 is the lowest bit, so it must be the last digit.
    # For example, the priorities (7, 7, 2) give "011" for priority 7.
    digits = priorities[::-1]
    found = {each: int(digits.translate(_DIGITS[each]), 2) & selected for each in sorted(set(priorities), reverse=True)}
    return {priority: records for priority, records in found.items() if records}
