"""Validates frames and decisions, places them on a shard and proposes them."""

import asyncio
import struct
from collections.abc import Callable, Sequence
from functools import partial
from time import monotonic
from typing import cast

import google_crc32c
from msgspec.structs import replace

from tallymq.proto.broker_logic.batches import check_batch_count, check_frame, describe_batch, hashes_of_keys
from tallymq.proto.broker_logic.layout import adapt, first_count
from tallymq.proto.broker_logic.limits import PAUSED_RETRY_MS
from tallymq.proto.broker_logic.model import Accepted, Frame, HalfFrame, Handle
from tallymq.proto.broker_logic.requests import check_record_requests, check_request, with_window
from tallymq.proto.broker_logic.reserved_groups import check_producer_group
from tallymq.proto.broker_logic.validation import (
    CHECK_AFTER_MS_MAX,
    CHECK_AFTER_MS_MIN,
    DECISIONS_MAX,
    RECORDS_MAX,
    TIME_MS_MAX,
    check_items,
    check_name,
    check_optional_name,
    check_range,
    check_source,
)
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused, from_outcome
from tallymq.service.core.host import Shard
from tallymq.service.core.overload.admission import Admission
from tallymq.service.core.produce.cross_shard import cross_shard_command
from tallymq.service.core.produce.decisions import propose_decisions
from tallymq.service.core.produce.identities import DEADLINE_MS_DEFAULT, Identities
from tallymq.service.core.produce.joined import join_frames, own_commands
from tallymq.service.core.produce.pending import Pending
from tallymq.service.core.produce.piggyback import Piggyback
from tallymq.service.core.produce.retries import Retries
from tallymq.service.core.produce.stale_routes import StaleRoutes
from tallymq.service.core.quotas.enforcer import Enforcer
from tallymq.service.observability.traffic import Traffic
from tallymq.txn.messages.shipment import ROWS_BYTES_MAX
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.bits import first
from tallymq.txn.model.commands import (
    Decide,
    Decision,
    Prepare,
    PrepareEach,
    Publish,
    PublishEach,
    PublishOnce,
    Ship,
    records_of,
)
from tallymq.txn.model.outcomes import (
    Decided,
    DecisionOutcome,
    HalfBatchStored,
    Prepared,
    Rejection,
    RequestRepeated,
    Result,
    Stored,
    StoredBatch,
)
from tallymq.txn.model.types import Batch, Identity, Shipment
from tallymq.txn.queries.epoch import epoch_of
from tallymq.txn.queries.requests import result_of_retry

Decisions = Sequence[tuple[int, Decision]]
"""Each decision with its shard number."""


class Frames:
    """The produce path of one node. A method raises Refused only if the request certainly had no effect."""

    def __init__(
        self,
        cluster: Cluster,
        identities: Identities,
        piggyback: Piggyback,
        admission: Admission,
        quotas: Enforcer,
        traffic: Traffic,
        *,
        validate_records: bool,
        check_after_ms: int,
        reserved_check_after_ms: int,
    ) -> None:
        self._cluster = cluster
        self._piggyback = piggyback
        self._admission = admission
        self._quotas = quotas
        self._traffic = traffic
        self._identities = identities
        self._stale_routes = StaleRoutes(cluster)
        self._retries = Retries(cluster)
        self._validate_records = validate_records
        self._check_after_ms = check_after_ms
        self._reserved_check_after_ms = reserved_check_after_ms

    def check_requests(self, frame: Frame) -> Shard:
        """Validate the request ids of a frame, and return its shard."""
        if frame.request is None or frame.record_requests:
            check_record_requests(frame)
        else:
            check_request(frame.request)
        check_batch_count(len(frame.batches))
        first = frame.batches[0]
        check_name(first.topic, "topic")
        return self._cluster.shard_of_queue(self._usable_topic(first.topic), first.queue)

    async def wait_for_original(self, shard: Shard, principal: str, frame: Frame) -> Shard | None:
        """Return the shard of `check_requests` if the frame is a retry. Pass it as `retry_on` without delay."""
        is_retry = await self._retries.wait_for_original(shard, principal, frame)
        self._require_same_shard(frame, shard)
        return shard if is_retry else None

    def _require_same_shard(self, frame: Frame, shard: Shard) -> None:
        first = frame.batches[0]
        if self._cluster.shard_of_queue(self._usable_topic(first.topic), first.queue) is not shard:
            raise Refused(Error.QUEUE_COUNT_CHANGED, f"{first.topic} was recreated")

    def publish(self, principal: str, frame: Frame, retry_on: Shard | None = None) -> Pending[Accepted[StoredBatch]]:
        """Propose messages that become visible at once."""
        command, shard, is_tracked = self._check_plain(principal, frame)
        identity = command.identity
        batches = command.batches
        if frame.request is not None:
            request = with_window(frame.request, [self._cluster.topic(batch.topic) for batch in batches])
            command = PublishOnce(identity, frame.producer_group, principal, batches, request)
        elif frame.record_requests:
            command = PublishEach(identity, frame.producer_group, principal, batches, tuple(frame.record_requests))
        elif frame.shipment is not None:
            command = self._shipping(command, shard, frame.shipment, frame.shipment_epoch)
        if retry_on is not shard or (future := _answer_retry(shard, command)) is None:
            self._piggyback.published(batches)
            future = self._propose(shard, command, frame, is_tracked=is_tracked)
        return Pending(self._cluster, shard, future, partial(self._published, command, shard, monotonic()))

    def _shipping(self, plain: Publish, shard: Shard, shipment: Shipment, epoch: int | None) -> Ship:
        check_source(shipment.source, shipment.token)
        # The topic is placed, so the metadata replica is not empty. An epoch begins only while all nodes are stopped.
        if epoch is not None and epoch != epoch_of(self._cluster.metadata.view):
            raise Refused(Error.SHIPMENT_FENCED, message="The cluster is in another epoch than the shipment names.")
        if len(shipment.rows) > ROWS_BYTES_MAX:
            raise Refused(Error.SHIPMENT_TOO_LARGE)
        topic = self._cluster.topic(plain.batches[0].topic)
        if any(batch.topic != topic.name for batch in plain.batches):
            raise Refused(Error.MALFORMED_REQUEST, "the batches of a shipment have several topics")
        home = topic.queue_shards.index(shard.number)
        return Ship(
            plain.identity, plain.producer_group, plain.principal, plain.batches, topic.topic_id, home, shipment
        )

    def prepare(
        self, principal: str, frame: HalfFrame, retry_on: Shard | None = None
    ) -> Pending[Accepted[HalfBatchStored]]:
        """Propose half messages."""
        command, shard, is_tracked = self._check_half(principal, frame)
        if frame.is_cross_shard:
            command = cross_shard_command(self._cluster, shard, frame, command)
        elif frame.record_requests:
            requests = tuple(frame.record_requests)
            command = PrepareEach(
                command.identity, frame.producer_group, principal, command.batches, command.check_after_ms, requests
            )
        if retry_on is not shard or (future := _answer_retry(shard, command)) is None:
            future = self._propose(shard, command, frame, is_tracked=is_tracked)
        return Pending(self._cluster, shard, future, partial(self._prepared, command, shard, monotonic()))

    def store_joined(self, principal: str, frames: Sequence[Frame]) -> Pending[list[object]] | None:
        """Check frames with the same `join_key` as one frame, and propose their own commands together.

        The outcome has, for each frame, what `publish` or `prepare` gives, or its Refused. If this returns None or
        raises Refused, nothing was proposed or counted, and the caller submits each frame alone.
        """
        frame = join_frames(frames)
        if not self._may_join(principal, frame):
            return None
        whole: Publish | Prepare
        if isinstance(frame, HalfFrame):
            whole, shard, is_tracked = self._check_half(principal, frame)
        else:
            whole, shard, is_tracked = self._check_plain(principal, frame)
            self._piggyback.published(whole.batches)
        parts = own_commands(whole, frames)
        propose = partial(self._cluster.propose_joined, shard, whole, parts)
        future = self._propose_counted(shard, whole, frame, propose, is_tracked=is_tracked, frames=len(frames))
        finish = cast("Callable[..., object]", self._prepared if isinstance(whole, Prepare) else self._published)
        proposed_s = monotonic()

        def outcomes_of(results: Sequence[Result]) -> list[object]:
            outcomes: list[object] = []
            for (command, _), result in zip(parts, results, strict=True):
                try:
                    outcomes.append(finish(command, shard, proposed_s, result))
                except Refused as refused:
                    outcomes.append(refused)
            return outcomes

        return Pending(self._cluster, shard, future, outcomes_of)

    def _may_join(self, principal: str, joined: Frame) -> bool:
        """Return False if the answer or the accounts could differ from those of the frames alone."""
        (batch,) = joined.batches
        topic = self._usable_topic(batch.topic)
        return (
            # Each producer with a stale route is reminded of it separately.
            batch.queue_count == len(topic.queue_shards)
            # A batch's priorities choose its queue.
            and not topic.options.priority
            and self._admission.admits_joined(topic)
            and (not self._quotas.table or self._quotas.admits_joined(principal, joined))
        )

    def _check_plain(self, principal: str, frame: Frame) -> tuple[Publish, Shard, bool]:
        """Admit and validate a frame. Return its command, its shard, and whether admission tracks it."""
        check_optional_name(frame.producer_group, "producer_group")
        is_tracked = self._admit(principal, frame)
        identity, shard, batches = self._place(frame)
        return Publish(identity, frame.producer_group, principal, batches), shard, is_tracked

    def _check_half(self, principal: str, frame: HalfFrame) -> tuple[Prepare, Shard, bool]:
        """Like `_check_plain`, for half messages."""
        check_producer_group(frame.producer_group, frame.is_reserved)
        check_range(frame.check_after_ms, CHECK_AFTER_MS_MIN, CHECK_AFTER_MS_MAX, "check_after_ms", zero=True)
        is_tracked = self._admit(principal, frame)
        identity, shard, batches = self._place(frame)
        default_ms = self._reserved_check_after_ms if frame.is_reserved else self._check_after_ms
        check_after_ms = frame.check_after_ms or default_ms
        return Prepare(identity, frame.producer_group, principal, batches, check_after_ms), shard, is_tracked

    def _admit(self, principal: str, frame: Frame) -> bool:
        if self._quotas.table:
            self._quotas.admit(principal, frame)
        return self._admission.admit(frame)

    def _propose(
        self, shard: Shard, command: Publish | Prepare, frame: Frame, *, is_tracked: bool
    ) -> asyncio.Future[Result]:
        propose = partial(self._cluster.propose, shard, command, [batch.records for batch in frame.batches])
        future = self._propose_counted(shard, command, frame, propose, is_tracked=is_tracked)
        if frame.request is not None or frame.record_requests:
            self._retries.proposed(shard, command.principal, frame, future)
        return future

    def _propose_counted[Outcome](
        self,
        shard: Shard,
        command: Publish | Prepare,
        frame: Frame,
        propose: Callable[[], asyncio.Future[Outcome]],
        *,
        is_tracked: bool,
        frames: int = 1,
    ) -> asyncio.Future[Outcome]:
        """Call `propose`, and count the frame against its quotas, its tenant's share and its topics' rates."""
        if self._quotas.table:
            future = self._admission.propose_within_share(shard, frame, propose, frames)
            self._quotas.count(command.principal, frame)
        else:
            future = propose()
        if is_tracked:
            self._admission.proposed(shard, command.batches, future)
        return future

    def decide(self, principal: str, group: str, decisions: Decisions) -> Pending[tuple[DecisionOutcome, ...]]:
        """Propose decisions, which must all be for the same shard."""
        command, shard = self._check_decisions(principal, group, decisions)
        return Pending(self._cluster, shard, self._propose_decisions(shard, command), _outcomes)

    def decide_joined(self, principal: str, group: str, frames: Sequence[Decisions]) -> Pending[list[object]]:
        """Like `store_joined`, for frames of decisions on one shard."""
        whole, shard = self._check_decisions(principal, group, [each for decisions in frames for each in decisions])
        parts = [(replace(whole, decisions=tuple([each for _, each in decisions])), ()) for decisions in frames]
        self._piggyback.decided(shard, whole.decisions, len(frames))
        future = self._cluster.propose_joined(shard, whole, parts)
        return Pending(self._cluster, shard, future, lambda results: [*map(_outcomes, results)])

    def _check_decisions(self, principal: str, group: str, decisions: Decisions) -> tuple[Decide, Shard]:
        check_producer_group(group, may_be_reserved=True)
        check_items(len(decisions), 1, DECISIONS_MAX, "decisions")
        shard = self._only_shard({number for number, _ in decisions})
        command = Decide(group, principal, "call", tuple([decision for _, decision in decisions]))
        for decision in command.decisions:
            if decision.commit & decision.roll_back:
                raise Refused(Error.CONTRADICTION)
        check_items(records_of(command), 0, RECORDS_MAX, "decisions (counted in records)")
        return command, shard

    def decide_handles(self, principal: str, group: str, handles: Sequence[Handle], *, commit: bool) -> Pending[None]:
        """Propose the same decision for all handles. The outcome is an error unless every handle gets that decision."""
        check_producer_group(group, may_be_reserved=True)
        check_items(len(handles), 1, DECISIONS_MAX, "handles")
        shard = self._only_shard({handle.shard for handle in handles})
        bits: dict[tuple[int, int, int, int], int] = {}
        for handle in handles:
            if handle.record >= RECORDS_MAX:
                raise Refused(Error.WRONG_HANDLE, f"record {handle.record}")
            key = (handle.index, handle.batch, handle.instance, handle.sequence)
            bits[key] = bits.get(key, 0) | 1 << handle.record
        decisions = tuple(
            Decision(*key, commit=chosen if commit else 0, roll_back=0 if commit else chosen)
            for key, chosen in bits.items()
        )
        future = self._propose_decisions(shard, Decide(group, principal, "call", decisions))
        return Pending(self._cluster, shard, future, partial(_require_all_decided, decisions))

    def _propose_decisions(self, shard: Shard, command: Decide) -> asyncio.Future[Result]:
        self._piggyback.decided(shard, command.decisions)
        return propose_decisions(self._cluster, shard, command)

    def _only_shard(self, numbers: set[int]) -> Shard:
        if len(numbers) != 1:
            raise Refused(Error.SEVERAL_SHARDS, f"shards {sorted(numbers)}")
        return self._cluster.shard_of_handle(numbers.pop())

    def _place(self, frame: Frame) -> tuple[Identity, Shard, tuple[Batch, ...]]:
        """Validate a frame. Return its identity, its shard, and its batches with a queue for each."""
        check_frame(frame.batches, self._validate_records)
        check_range(frame.identity.deadline_ms, 0, TIME_MS_MAX, "deadline_ms")
        identity = self._identities.of(frame.identity)
        taken: set[tuple[str, int]] = set()
        shard: Shard | None = None
        placed: list[tuple[TopicInfo, Batch | None]] = []
        # Batches whose queue is fixed, by the producer or by their keys, come first: they determine the shard.
        for batch in frame.batches:
            topic = self._usable_topic(batch.topic)
            hashes = hashes_of_keys(topic.name, batch.records) if topic.ordered_by_key else ()
            queue, queue_count = batch.queue, batch.queue_count
            if hashes and not queue_count:
                queue_count = len(topic.queue_shards)
                queue = hashes[0] % queue_count
            if queue_count:
                if queue_count != len(topic.queue_shards):
                    self._stale_routes.check(frame, topic, queue, queue_count)
                shard = _same_shard(shard, self._cluster.shard_of_queue(topic, queue))
                taken.add((topic.name, queue))
            placed.append((topic, describe_batch(batch, queue, queue_count, hashes) if queue_count else None))
        batches = []
        for batch, (topic, described) in zip(frame.batches, placed, strict=True):
            if described is None:
                queue = self._choose_queue(topic, identity, shard, taken, may_retry=bool(frame.identity.instance))
                shard = self._cluster.shard_of_queue(topic, queue)
                taken.add((topic.name, queue))
            plain = described or describe_batch(batch, queue, len(topic.queue_shards))
            batches.append(
                adapt(topic, plain, batch.records) if topic.earlier_counts or topic.options.priority else plain
            )
        assert shard is not None, "a valid frame has a batch"
        if identity.deadline_ms == 0:
            identity = Identity(identity.instance, identity.sequence, shard.clock_ms + DEADLINE_MS_DEFAULT)
        return identity, shard, tuple(batches)

    def _usable_topic(self, name: str) -> TopicInfo:
        if self._cluster.may_be_behind(name):
            # The frame has already waited for the metadata. After a restart, this node may not know even an old topic
            # yet, so the error must be retryable.
            raise Refused(Error.METADATA_BEHIND, name)
        topic = self._cluster.topic(name)
        if topic.deleting:
            raise Refused(Error.TOPIC_DELETING, topic.name)
        return topic

    def _choose_queue(
        self, topic: TopicInfo, identity: Identity, shard: Shard | None, taken: set[tuple[str, int]], *, may_retry: bool
    ) -> int:
        """Return a queue for a batch that names no queue.

        A frame whose producer supplied the identity may be retried, also on another node, and the retry must reach the
        same queue. So the identity selects the queue, among the queues that the topic was created with. Any other frame
        gets a queue on a shard that this node leads.
        """
        queue_shards = topic.queue_shards[: first_count(topic)] if may_retry else topic.queue_shards
        free = [queue for queue in range(len(queue_shards)) if (topic.name, queue) not in taken]
        if shard is not None:
            free = [queue for queue in free if queue_shards[queue] == shard.number]
        elif not may_retry:
            led = [queue for queue in free if self._cluster.shards[queue_shards[queue]].is_leader]
            if not led:
                shards = [self._cluster.shards[number] for number in queue_shards]
                raise self._cluster.not_leader(next((each for each in shards if each.leader), shards[0]))
            free = led
        if not free:
            raise Refused(
                Error.SEVERAL_SHARDS, f"no free queue of {topic.name} on the shard of the frame's other batches"
            )
        mixed = google_crc32c.value(struct.pack(">QI", identity.instance, identity.sequence))
        return free[int(mixed) % len(free)]

    def _published(self, command: Publish, shard: Shard, proposed_s: float, result: Result) -> Accepted[StoredBatch]:
        if not isinstance(result, Stored):
            if isinstance(result, RequestRepeated) and isinstance(result.result, Stored):
                return Accepted(
                    result.identity, shard.number, result.result.batches, repeated=True, first_record=result.record
                )
            raise self._frame_error(command.batches, shard, result)
        if not result.repeated:
            self._count(command, proposed_s)
        return Accepted(command.identity, shard.number, result.batches, result.repeated)

    def _prepared(self, command: Prepare, shard: Shard, proposed_s: float, result: Result) -> Accepted[HalfBatchStored]:
        if not isinstance(result, Prepared):
            if isinstance(result, RequestRepeated) and isinstance(result.result, Prepared):
                return Accepted(
                    result.identity, shard.number, result.result.batches, repeated=True, first_record=result.record
                )
            raise self._frame_error(command.batches, shard, result)
        if not result.repeated:
            self._traffic.prepared += self._count(command, proposed_s)
        return Accepted(command.identity, shard.number, result.batches, result.repeated)

    def _count(self, command: Publish | Prepare, proposed_s: float) -> int:
        """Add a stored frame to the node's traffic, and return its number of messages."""
        traffic, messages = self._traffic, 0
        traffic.note_latency(monotonic() - proposed_s)
        for batch in command.batches:
            traffic.stored.add((command.producer_group, batch.topic), batch.count)
            traffic.stored_bytes += batch.length
            messages += batch.count
        return messages

    def _frame_error(self, batches: Sequence[Batch], shard: Shard, result: Result) -> Refused:
        """Return the error for a rejected frame. A topic whose queue is not created yet is not ready, not unknown."""
        if not isinstance(result, Rejection):
            return Refused(Error.INTERNAL_ERROR, type(result).__name__)
        # QUEUE_TWICE counts as a missing queue: valid batches share a queue only on a topic that has grown, so the
        # shard has not learned of the added queues yet.
        is_missing = result in (Rejection.UNKNOWN_TOPIC, Rejection.UNKNOWN_QUEUE, Rejection.QUEUE_TWICE)
        if is_missing and all(self._cluster.find_topic(batch.topic) is not None for batch in batches):
            return Refused(Error.TOPIC_NOT_READY)
        if result is Rejection.TOPIC_PAUSED:
            # The shard and this node's metadata disagree: the shard has learned of a pause first, or has not yet
            # learned that the pause has ended.
            return Refused(Error[result.value], retry_after_ms=PAUSED_RETRY_MS)
        if result in (Rejection.DEADLINE_PASSED, Rejection.DEADLINE_TOO_FAR):
            return Refused(Error[result.value], time_ms=shard.clock_ms)
        return from_outcome(result)


def _answer_retry(shard: Shard, command: Publish | Prepare) -> asyncio.Future[Result] | None:
    """Return the finished outcome of a retry, or None if it must be proposed after all."""
    if (result := result_of_retry(shard.view, command)) is None:
        return None
    future: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
    future.set_result(result)
    return future


def _same_shard(shard: Shard | None, chosen: Shard) -> Shard:
    if shard is not None and shard.number != chosen.number:
        raise Refused(Error.SEVERAL_SHARDS, f"shards {shard.number} and {chosen.number}")
    return chosen


def _outcomes(result: Result) -> tuple[DecisionOutcome, ...]:
    if isinstance(result, Rejection):
        raise from_outcome(result)
    if not isinstance(result, Decided):
        raise Refused(Error.INTERNAL_ERROR, type(result).__name__)
    return result.outcomes


def _require_all_decided(decisions: Sequence[Decision], result: Result) -> None:
    """Raise Refused, naming the handle, for the first decision that did not take effect as requested."""
    for decision, outcome in zip(decisions, _outcomes(result), strict=True):
        place = f"index {decision.index}, batch {decision.batch}"
        if outcome.refusal is not None:
            raise from_outcome(outcome.refusal, place)
        for bits, name in (
            (outcome.already_committed, Error.ALREADY_COMMITTED),
            (outcome.already_rolled_back, Error.ALREADY_ROLLED_BACK),
        ):
            if bits:
                raise Refused(name, f"{place}, record {first(bits)}")
