"""Admits or rejects new messages by the rates and in-doubt quotas of their topics' tenant and of their producer."""

from collections import Counter, defaultdict
from collections.abc import Callable, Mapping
from time import monotonic

from tallymq.proto.broker_logic.limits import RETRY_MS_MAX, RETRY_MS_MIN, Buckets
from tallymq.proto.broker_logic.model import EncodedBatch, Frame, HalfFrame
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.quotas.errors import RETRY_MS, exceeded
from tallymq.service.core.quotas.ledger import Allotment, Report
from tallymq.service.core.quotas.storage import Stored
from tallymq.service.observability.metrics import Metrics
from tallymq.txn.metadata.tenant import is_tenant, tenant_subject
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.types import Quotas
from tallymq.txn.queries import quotas as queries

COORDINATOR_HEADROOM = 2
"""A coordinator is accepted up to this multiple of a quota, because its participants already count."""
_ALONE = Allotment()


class Enforcer:
    """Sees a node's publishes and prepares while `table` is not empty, and nothing else."""

    def __init__(
        self, cluster: Cluster, metrics: Metrics, would_store: Callable[[Frame, EncodedBatch, TopicInfo], bool]
    ) -> None:
        self.table: dict[str, Quotas] = {}
        """The quotas by subject, from this node's replica of the metadata shard."""
        self.allotments: Mapping[str, Allotment] = {}
        self.stored = Stored()
        """What the shards that this node leads held when they were last measured."""
        self.added_bytes = Counter[str]()
        """The bytes that were accepted since then, by tenant."""
        self._cluster = cluster
        self._metrics = metrics
        self._would_store = would_store
        self._changed_index = 0
        self._buckets = Buckets()
        self._messages, self._bytes = Counter[str](), Counter[str]()
        self._throttled: set[str] = set()
        self._reported_s = monotonic()

    def reload(self) -> bool:
        """Read the quotas if they have changed, and return whether they have."""
        view = self._cluster.metadata.view
        index = queries.changed_index(view)
        if index == self._changed_index:
            return False
        if not self.table:
            self._reported_s = monotonic()
        self._changed_index, self.table = index, queries.all_quotas(view)
        return True

    def admit(self, principal: str, frame: Frame) -> None:
        """Raise Refused QUOTA_EXCEEDED if a frame must be retried later. It parses no records."""
        now_s = monotonic()
        for batch in frame.batches:
            for subject in self._subjects(principal, batch.topic):
                if (found := self._exceeded_rate(subject, now_s) or self._exceeded_level(subject, frame)) is None:
                    continue
                topic = self._cluster.find_topic(batch.topic)
                if topic is None or not self._would_store(frame, batch, topic):
                    continue
                quota, wait_ms = found
                self._metrics.count_quota_rejection(quota, is_tenant(subject))
                raise exceeded(subject, quota, getattr(self.table[subject], quota), wait_ms, topic.name)

    def admits_joined(self, principal: str, frame: Frame) -> bool:
        """Return whether the quotas cover all of a joined frame. If not, each frame is judged, and counted, alone.

        `admit` lets a frame of any size go into debt, so a joined frame would exceed a rate by many frames.
        """
        now_s = monotonic()
        (batch,) = frame.batches
        for subject in self._subjects(principal, batch.topic):
            allotment = self.allotments.get(subject, _ALONE)
            for quota, share, amount in (
                ("messages_per_second", allotment.message_share, len(batch.record_lengths)),
                ("bytes_per_second", allotment.byte_share, len(batch.records)),
            ):
                rate = getattr(self.table[subject], quota)
                if rate and self._buckets.credit_s((subject, quota), rate, now_s) * rate * share < amount:
                    return False
            if self._exceeded_level(subject, frame) is not None:
                return False
        return self._cluster.charges is None or not self._cluster.charges.full(batch.topic, principal)

    def count(self, principal: str, frame: Frame) -> None:
        """Count a frame that was proposed."""
        now_s = monotonic()
        for batch in frame.batches:
            messages, size = len(batch.record_lengths), len(batch.records)
            for subject in self._subjects(principal, batch.topic):
                quotas, allotment = self.table[subject], self.allotments.get(subject, _ALONE)
                self._messages[subject] += messages
                self._bytes[subject] += size
                if rate := quotas.messages_per_second:
                    self._buckets.take((subject, "messages_per_second"), rate, allotment.message_share, messages, now_s)
                if rate := quotas.bytes_per_second:
                    self._buckets.take((subject, "bytes_per_second"), rate, allotment.byte_share, size, now_s)

    def stored_bytes(self, tenant: str) -> int:
        """Return what a tenant stores in the whole cluster, as far as this node knows."""
        here = self.stored.record_bytes[tenant] + self.added_bytes[tenant]
        return here + self.allotments.get(tenant, _ALONE).stored_bytes

    def report(self, connections: Mapping[str, int]) -> dict[str, Report]:
        """Return this node's usage by subject, with the rates since the last report."""
        now_s, reports = monotonic(), defaultdict[str, Report](Report)
        seconds, self._reported_s = max(now_s - self._reported_s, 0.001), now_s
        for subject, messages in self._messages.items():
            reports[subject] = Report(messages / seconds, self._bytes[subject] / seconds)
        for subject in self._throttled:
            reports[subject].is_throttled = True
        for subject, size in (self.stored.record_bytes + self.added_bytes).items():
            reports[subject].stored_bytes = size
        for subject, count in (+self.stored.in_doubt).items():
            reports[subject].in_doubt = count
        for subject in connections.keys() & self.table.keys():
            reports[subject].connections = connections[subject]
        # A subject that is paying off a large frame sends nothing meanwhile, but still needs its share.
        active = (self._throttled | self._messages.keys()) & self.table.keys()
        self._throttled = {subject for subject in active if self._exceeded_rate(subject, now_s)}
        self._messages.clear()
        self._bytes.clear()
        return dict(reports)

    def _subjects(self, principal: str, topic: str) -> list[str]:
        """Return the subjects that a batch counts against. A principal that is named like a tenant is no user."""
        subjects = (tenant_subject(topic), "" if is_tenant(principal) else principal)
        return [each for each in subjects if each in self.table]

    def _exceeded_rate(self, subject: str, now_s: float) -> tuple[str, int] | None:
        """Return a rate that a subject has used up on this node, and the milliseconds to wait."""
        for quota in ("messages_per_second", "bytes_per_second"):
            rate = getattr(self.table[subject], quota)
            if rate and (credit_s := self._buckets.credit_s((subject, quota), rate, now_s)) <= 0:
                self._throttled.add(subject)
                return quota, min(max(RETRY_MS_MIN, 1 - int(credit_s * 1_000)), RETRY_MS_MAX)
        return None

    def _exceeded_level(self, subject: str, frame: Frame) -> tuple[str, int] | None:
        """Return the quota on transactions in doubt if it keeps a frame out, and the milliseconds to wait."""
        quotas = self.table[subject]
        if quotas.in_doubt and isinstance(frame, HalfFrame):
            limit = quotas.in_doubt * (COORDINATOR_HEADROOM if frame.participants else 1)
            if self.stored.in_doubt[subject] + self.allotments.get(subject, _ALONE).in_doubt >= limit:
                return "in_doubt", RETRY_MS
        return None
