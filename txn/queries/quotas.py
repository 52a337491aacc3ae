"""Queries about quotas, and about what counts against them on a shard."""

from tallymq.txn.maintenance import counting
from tallymq.txn.messages import usage
from tallymq.txn.metadata.tenant import TENANTS_MAX, USERS_WITH_QUOTAS_MAX
from tallymq.txn.model import bits, keys
from tallymq.txn.model.answers import QueueInfo
from tallymq.txn.model.draft import reading
from tallymq.txn.model.state import DelayedState, GroupState, Mark, QuotaSummary, StoredBytes
from tallymq.txn.model.types import NO_QUOTAS, Quotas, View
from tallymq.txn.mqtt import layout
from tallymq.txn.queries import transactions

SAMPLE = 32
"""Batches that an estimate reads."""
HALVES_COUNTED_MAX = 10_000
GROUPS_AT_ONCE = 1_000


def changed_index(view: View) -> int:
    """Return the index of the last change of tenants or quotas, or 0."""
    return (reading(view).get(keys.QUOTA_SUMMARY, QuotaSummary) or QuotaSummary()).changed_index


def all_quotas(view: View) -> dict[str, Quotas]:
    """Return the quotas of every subject."""
    pairs = reading(view).range(keys.QUOTAS, keys.end_of(keys.QUOTAS), TENANTS_MAX + USERS_WITH_QUOTAS_MAX, Quotas)
    return {key[keys.AFTER_PREFIX].decode(): quotas for key, quotas in pairs}


def of(view: View, subject: str) -> Quotas:
    """Return the quotas of one subject."""
    return reading(view).get(keys.quota_key(subject), Quotas) or NO_QUOTAS


def topic_count(view: View, prefix: str, limit: int) -> int:
    """Return how many topics have a prefix, counting up to `limit`."""
    start = keys.topic_key(prefix)
    return len(view.range(start, keys.end_of(start), limit))


def group_count(view: View, prefix: str, limit: int) -> int:
    """Return how many consumer groups have a prefix, counting up to at least `limit`."""
    draft, start, count = reading(view), keys.group_key(prefix), 0
    end = keys.end_of(start)
    while count < limit and (page := draft.range(start, end, GROUPS_AT_ONCE, GroupState)):
        count += sum(bool(group.number) and not group.leaving for _, group in page)
        start = page[-1][0] + b"\0"
    return count


def group_name_bytes(view: View, tenant: str) -> int:
    """Return the size of all group names that a tenant has used, also those of deleted groups."""
    return usage.read(reading(view), keys.group_names_key(tenant))


def is_counted(view: View) -> bool:
    """Return whether a shard's usage counters are complete."""
    return counting.is_complete(reading(view))


def stored_bytes(view: View, queue: QueueInfo) -> int:
    """Return the size of all that a queue stores, as far as the shard has counted it."""
    return queue.record_bytes + usage.read(reading(view), usage.queue_key(queue.topic_id, queue.queue))


def tenant_bytes(view: View, counter: bytes, after: str, limit: int) -> list[tuple[str, int]]:
    """Return the values of a counter that each tenant has, for the tenants that sort after `after`."""
    found = reading(view).range(counter + after.encode() + b"\0", keys.end_of(counter), limit, StoredBytes)
    return [(key.removeprefix(counter).decode(), each.size) for key, each in found]


def retained_bytes(view: View, topic_id: int, limit: int) -> list[tuple[int, str, int]]:
    """Return the id, the name and the size of the retained MQTT messages of the topics from an id on that have any."""
    start, end = layout.key(layout.RETAINED_USAGE, topic_id), keys.end_of(layout.RETAINED_USAGE)
    found = reading(view).range(start, end, limit, layout.Usage)
    return [(layout.last_number(key), each.name, each.used) for key, each in found]


def delayed_bytes(view: View, queue: QueueInfo) -> int:
    """Until a shard has counted: estimate the size of a queue's delayed messages from those that are due first."""
    start = keys.DELAYED + keys.queue_id_of(queue.topic_id, queue.queue)
    size = count = 0
    for _, state in reading(view).range(start, keys.end_of(start), SAMPLE, DelayedState):
        reference = state.source.reference
        selected = bits.unpack(state.selected).bit_count() or reference.count
        size += reference.length * selected // reference.count
        count += selected
    return size * queue.delayed // max(count, 1)


def in_doubt(view: View, group: str, principal: str) -> int:
    """Return how many half messages in a check queue are in doubt. Beyond `SAMPLE` batches it is an estimate."""
    start = keys.checks_of(group, principal)
    marks = reading(view).range(start, keys.end_of(start), HALVES_COUNTED_MAX, Mark)
    sample = marks[:: 1 + (len(marks) - 1) // SAMPLE] if marks else []
    halves = [transactions.half(view, *keys.half_name(key), with_decisions=False) for key, _ in sample]
    return sum(half.in_doubt.bit_count() for half in halves if half) * len(marks) // max(len(sample), 1)
