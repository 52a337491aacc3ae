"""The simple API, which the gRPC service `tallymq.v1.Broker` and the HTTP front translate."""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from random import Random
from typing import NamedTuple

from msgspec.structs import replace

from tallymq.proto.bounds import LEASE_MS_MAX, LEASE_MS_MIN
from tallymq.proto.broker_logic.broadcast import ReadOptions
from tallymq.proto.broker_logic.errors import Error, Refused, clipped
from tallymq.proto.broker_logic.filters import filter_of
from tallymq.proto.broker_logic.group_claims import Claim, Verdict, verdict_without_leader
from tallymq.proto.broker_logic.model import ConsumerOptions, Ranges, SessionOptions
from tallymq.proto.broker_logic.reserved_groups import reserved_group
from tallymq.proto.broker_logic.validation import (
    CHECK_AFTER_MS_MAX,
    CHECK_AFTER_MS_MIN,
    WAIT_MS_MAX,
    check_database,
    check_items,
    check_name,
    check_range,
    check_ranges,
)
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.admin.topics.delayed import DelayedAdmin
from tallymq.service.core.forwarding.broadcast import Broadcasts
from tallymq.service.core.forwarding.broker import ForwardingBroker
from tallymq.service.core.messaging import Messaging
from tallymq.service.core.produce.identities import instance_of_producer
from tallymq.service.core.simple.checks import CheckStream
from tallymq.service.core.simple.coalescing import Coalescer
from tallymq.service.core.simple.compression import count_fitting, with_plain_body
from tallymq.service.core.simple.dead_letters import DeadLetters
from tallymq.service.core.simple.errors import hints, not_definite, outcomes
from tallymq.service.core.simple.layouts import current_layout
from tallymq.service.core.simple.model import MESSAGES_MAX, Message, Prepared, Read, Received, Sent, TransactionCheck
from tallymq.service.core.simple.produce import Producer
from tallymq.service.core.simple.records import received_messages, with_reserved_tokens
from tallymq.service.core.simple.renewals import Renewals
from tallymq.service.core.simple.reserved_decisions import ReservedDecisions
from tallymq.service.core.simple.tokens import Tokens
from tallymq.service.core.simple.transactions import TransactionReader
from tallymq.service.core.tasks import Tasks
from tallymq.service.core.transactions.sessions import CLIENT_BYTES_MAX
from tallymq.txn.model.commands import LeasedRange

RECEIVE_BYTES_MAX = 2 << 20
"""Record bytes per receive, unless the first record is larger. Receipts and names add at most 1.8 MiB."""
EXTEND_MS_DEFAULT = 30_000
POLL_WAIT_MS_MIN = 250
"""The shards' leaders must learn of a poll before they can send it the checks that are due."""
FIRST_CLAIM_S_MAX = 3.0
"""How long a consumer's start waits for the metadata shard's leader. The other shards can deliver without it."""
LOST_NAMED_MAX = 64
"""The most receipts that a LEASE_LOST error lists."""

_Settle = Callable[[str, Ranges], Awaitable[list[bool]]]
"""Settles ranges of a consumer group, and returns for each whether its lease was still held."""


class _AckKey(NamedTuple):
    """What the acknowledgements that share a command have in common."""

    principal: Principal
    group: str
    topic: str
    queue: int


class SimpleBroker:
    """Produces and consumes whole messages, without shards, queues or leaders. Its own methods keep no state.

    Every method validates all its arguments before it changes anything, and raises `Refused` if it fails. An error
    after a part of the call took effect is not `definite`. A number that is 0 selects its default.
    """

    def __init__(self, forwarding: ForwardingBroker) -> None:
        self._forwarding = forwarding
        self._broadcasts = Broadcasts(forwarding)
        self._random = Random()  # noqa: S311 - it spreads load and names sessions
        self._tokens = Tokens(forwarding.cluster_name)
        self._producer = Producer(forwarding, self._tokens, self._random)
        self._consumer = self._random_id()
        self._acks = Coalescer(self._ack_shared)
        self.dead_letters = DeadLetters(forwarding, self._tokens, self._random)
        self.reserved_decisions = ReservedDecisions(forwarding, self._tokens, self._producer)
        self.renewals = Renewals(forwarding, self._tokens)

    async def send(self, principal: Principal, messages: Sequence[Message], *, request_id: str = "") -> Sent:
        """Store 1 to 16,384 messages over any topics. The messages of one shard are stored atomically.

        A retry with the same `request_id` stores only what is missing and returns the same message ids.
        """
        with hints():
            return await self._producer.send(principal, messages, request_id)

    async def layout(self, principal: Principal, topic: str) -> str:
        """Return the value for `Message.layout` in new calls."""
        with hints():
            found = await self._forwarding.topic(principal, topic)
            # That may have come from a cache, so a node checks the caller's current grants.
            await self._forwarding.route(principal, [topic])
        return current_layout(found, self._forwarding.directory)

    async def send_one(self, principal: Principal, message: Message, *, request_id: str) -> str:
        """Like `send`, and return the message's id. Concurrent calls share frames, which makes them much cheaper.

        Only this method can retry its request ids.
        """
        with hints():
            return await self._producer.send_one(principal, message, request_id)

    async def send_to_queue(self, principal: Principal, messages: Sequence[Message], queue: int) -> tuple[int, int]:
        """Like `send`, for up to 16,384 messages to one queue. A topic ordered by key still places them by key.

        Return the queue and offset of the first message. The offset means nothing if that is not visible yet.
        """
        with hints():
            return await self._producer.send_to_queue(principal, messages, queue)

    async def cancel(self, principal: Principal, message_id: str) -> bool:
        """Remove a message that waits for its delivery time. Return whether an earlier call had done so."""
        try:
            raw = bytes.fromhex(message_id)
        except ValueError:
            raise Refused(Error.ILLEGAL_ID, "message_id is not hexadecimal") from None
        with hints():
            return (await self._forwarding.call(DelayedAdmin.cancel_message, principal, raw)).repeated

    async def prepare(
        self,
        principal: Principal,
        producer_group: str,
        messages: Sequence[Message],
        *,
        request_id: str = "",
        check_after_ms: int = 0,
        database: str = "",
        database_instance: str = "",
        in_batch: bool = False,
    ) -> Prepared:
        """Store 1 to 1,000 messages over any topics as one transaction.

        A retry with the same `request_id` returns the same transaction. Its checks repeat the id `database`.
        The calls that `run_batch` makes set `in_batch`, and then share frames. So do `commit` and `rollback`.
        """
        if in_batch and not request_id:
            # A batch does not wait for a slow shard, so the caller must be able to retry.
            raise Refused(Error.MISSING_FIELD, "request_id")
        check_name(producer_group, "producer_group")
        check_range(check_after_ms, CHECK_AFTER_MS_MIN, CHECK_AFTER_MS_MAX, "check_after_ms", zero=True)
        if database or database_instance:
            check_database(database, database_instance)
            messages = [replace(each, database=database + database_instance) for each in messages]
        with hints():
            prepared = await self._producer.prepare(
                principal, producer_group, messages, request_id, check_after_ms, in_batch=in_batch
            )
        return replace(prepared, database=database)

    async def delay_refused_batch(self, principal: Principal, outcomes: Sequence[object]) -> Sequence[object]:
        """Return the outcomes of a batch of prepares. If all are refusals, delay them like that of a single call."""
        errors = [each for each in outcomes if isinstance(each, Refused)]
        if len(errors) < len(outcomes):
            return outcomes
        return await self._forwarding.pools.refusals.all_delayed(principal.name, errors, cost=len(errors))

    async def prepare_reserved(
        self,
        principal: Principal,
        producer: str,
        message: Message,
        *,
        request_id: str,
        check_after_ms: int = 0,
        group: str = "",
        queue: int | None = None,
    ) -> str:
        """Like `send_one`, but prepare the message in a reserved group, and return the transaction id.

        `producer` is any name that the client keeps for life. Checks go to that name's `reserved_checks` first. The
        group is the topic's by default, and `queue` is as in `send_to_queue`.
        """
        group = group or reserved_group(message.topic)
        with hints():
            return await self._producer.prepare_reserved(
                principal, group, producer, message, request_id, check_after_ms, queue
            )

    def group_of_transaction(self, transaction_id: str) -> str:
        """Return the producer group that a transaction id names."""
        group, _ = self._tokens.transaction(transaction_id)
        return group

    async def commit(self, principal: Principal, transaction_id: str, *, in_batch: bool = False) -> None:
        """Make a transaction's messages visible. A repeat succeeds."""
        with hints():
            await self._producer.decide(principal, transaction_id, commit=True, in_batch=in_batch)

    async def rollback(self, principal: Principal, transaction_id: str, *, in_batch: bool = False) -> None:
        """Discard a transaction's messages. A repeat succeeds."""
        with hints():
            await self._producer.decide(principal, transaction_id, commit=False, in_batch=in_batch)

    def checks(
        self, principal: Principal, producer_group: str, *, client: str = ""
    ) -> AbstractAsyncContextManager[CheckStream]:
        """Receive a group's checks within an `async with` block. `commit` and `rollback` answer them, on any node.

        A stream calls `CheckStream.take` in a loop; a long poll uses `poll_checks` instead. `client` describes the
        caller to operators.
        """
        return self._checks(principal, SessionOptions(producer_group, self._random_id(), client=client))

    def reserved_checks(
        self, principal: Principal, group: str, producer: str
    ) -> AbstractAsyncContextManager[CheckStream]:
        """Like `checks`, for a reserved group. `producer` is as in `prepare_reserved`."""
        instance = instance_of_producer(producer)
        client = clipped(producer, CLIENT_BYTES_MAX)
        return self._checks(principal, SessionOptions(group, instance, client=client, is_reserved=True))

    async def poll_checks(
        self, principal: Principal, producer_group: str, *, max_checks: int = 0, wait_ms: int = 0, client: str = ""
    ) -> list[TransactionCheck]:
        """Return up to `max_checks` (default 1) checks, waiting up to `wait_ms` for the first.

        A check that a poll has returned comes again with backoff, however often the client polls.
        """
        check_range(max_checks, 1, MESSAGES_MAX, "max_checks", zero=True)
        check_range(wait_ms, 0, WAIT_MS_MAX, "wait_ms")
        max_checks = max_checks or 1
        options = SessionOptions(producer_group, self._random_id(), client=client, checks_max=max_checks, is_poll=True)
        async with self._checks(principal, options) as stream:
            found = await stream.take(max_checks, max(wait_ms, POLL_WAIT_MS_MIN))
            stream.dismiss_taken()
        return found

    @asynccontextmanager
    async def _checks(self, principal: Principal, options: SessionOptions) -> AsyncIterator[CheckStream]:
        reader = TransactionReader(self._forwarding, self._tokens, principal, options.producer_group)
        with self._forwarding.check_session(principal, options) as session:
            stream = CheckStream(session, reader, self._forwarding.draining, self._forwarding.metrics)
            with stream.running():
                yield stream

    def _random_id(self) -> int:
        return self._random.getrandbits(64) or 1

    async def receive(
        self,
        principal: Principal,
        topic: str,
        consumer_group: str,
        *,
        max_messages: int = 0,
        max_per_key: int = 0,
        wait_ms: int = 0,
        lease_ms: int = 0,
        start_at_latest: bool = False,
        start_at_time_ms: int = 0,
        tags: str = "",
        where: str = "",
        no_backoff: bool = False,
        manual_attempts: bool = False,
        decompress: bool = False,
        filter_mark: str = "",
    ) -> list[Received]:
        """Lease up to `max_messages` (default 1) from any shards, waiting up to `wait_ms` for the first.

        Together they stay below 4 MiB. `tags` and `where` state the group's filter. If the lease expires, a message
        gets its attempt back and becomes a suspect. `no_backoff` is for protocols in which an expiry reports a failure:
        it then uses the attempt, and the message is due again at once.
        A suspect is returned alone and with its attempt begun, unless `manual_attempts` leaves that to the caller.
        On a key-ordered topic, up to `max_per_key` (default 1) messages have the same key, and those are in order.
        """
        check_range(max_messages, 1, MESSAGES_MAX, "max_messages", zero=True)
        check_range(max_per_key, 1, MESSAGES_MAX, "max_per_key", zero=True)
        has_runs = max_per_key > 1 and max_messages > 1
        options = ConsumerOptions(
            consumer_group,
            topic,
            self._consumer,
            lease_ms,
            start_at_latest,
            max_messages or 1,
            start_at_ms=start_at_time_ms,
            filter=filter_of(tags, where),
            no_backoff=no_backoff,
            refund_expired=not no_backoff,
            key_run_max=max_per_key if has_runs else 0,
            filter_mark=filter_mark,
        )
        with hints():
            found = await self._forwarding.fetch(
                principal, options, record_bytes_max=RECEIVE_BYTES_MAX, wait_ms=wait_ms
            )
        messages = [each for delivered in found for each in received_messages(delivered, consumer_group, self._tokens)]
        if has_runs:
            messages = list(with_reserved_tokens(messages))
        if not manual_attempts and (suspect := next((each for each in messages if each.suspect), None)):
            self.release_soon(principal, [each for each in messages if each is not suspect])
            messages = [suspect] if await self._begin_attempt(principal, suspect) else []
        if not decompress:
            return messages
        count = count_fitting(messages, RECEIVE_BYTES_MAX)
        self.release_soon(principal, messages[count:])
        return [with_plain_body(each) for each in messages[:count]]

    async def claim_group(self, principal: Principal, topic: str, group: str, claim: Claim, wait_ms: int) -> Verdict:
        """Return whether a consumer must wait for another database, once that is news to it or after `wait_ms`."""
        forwarding = self._forwarding
        is_first = not claim.token and not wait_ms
        with hints(), Tasks() as tasks:
            call = tasks.start(forwarding.call(Messaging.claim_group, principal, group, topic, claim, wait_ms))
            try:
                await tasks.until_first(forwarding.draining, call, timeout_s=FIRST_CLAIM_S_MAX if is_first else None)
            except Refused as refused:
                if not (is_first and refused.row.retryable):
                    raise
            else:
                if call.done():
                    verdict: Verdict = call.result()
                    return verdict
            forwarding.draining.check()
            directory = forwarding.directory
            return verdict_without_leader(directory.group(group), topic, claim, directory.clock_ms())

    async def _begin_attempt(self, principal: Principal, suspect: Received) -> bool:
        """Let a suspect's lease use an attempt if it runs out. Return whether the lease is still held."""
        group, leased = self._tokens.lease(suspect.receipt, "receipt")
        left_ms = suspect.lease_until_ms - self._forwarding.directory.clock_ms()
        lease_ms = min(max(left_ms, LEASE_MS_MIN), LEASE_MS_MAX)
        try:
            with hints():
                held = await self._forwarding.extend(principal, group, (leased,), lease_ms=lease_ms, begin_attempt=True)
        except BaseException:
            # The attempt may have begun, and the client will not get the message.
            self.release_soon(principal, [suspect])
            raise
        return all(held)

    async def read(
        self,
        principal: Principal,
        topic: str,
        *,
        cursor: str = "",
        max_messages: int = 0,
        wait_ms: int = 0,
        start_at_earliest: bool = False,
        start_at_time_ms: int = 0,
        tags: str = "",
        where: str = "",
        decompress: bool = False,
    ) -> Read:
        """Return up to `max_messages` (default 1) after a cursor, as a broadcast consumer. Nothing is leased."""
        check_range(max_messages, 1, MESSAGES_MAX, "max_messages", zero=True)
        options = ReadOptions(
            topic,
            cursor.strip(),
            start_at_earliest,
            filter_of(tags, where),
            records_max=max_messages or 1,
            record_bytes_max=RECEIVE_BYTES_MAX,
            wait_ms=wait_ms,
            start_at_ms=start_at_time_ms,
        )
        if not decompress:
            return await self._read(principal, options)
        # A page cannot be cut, because its cursor lies after its last message. So a page that is too large is read
        # again with a lower limit. A read that starts at the topic's end cannot be repeated, and takes one message.
        is_repeatable = options.cursor or start_at_earliest or start_at_time_ms
        page = await self._read(principal, options if is_repeatable else replace(options, records_max=1))
        while (count := count_fitting(page.messages, RECEIVE_BYTES_MAX)) < len(page.messages):
            page = await self._read(principal, replace(options, records_max=count, wait_ms=0))
        return replace(page, messages=[with_plain_body(each) for each in page.messages])

    async def _read(self, principal: Principal, options: ReadOptions) -> Read:
        with hints():
            page = await self._broadcasts.read(principal, options)
        found = [each for delivered in page.deliveries for each in received_messages(delivered, "", self._tokens)]
        return Read(found, page.cursor, page.missed, page.more)

    async def ack(self, principal: Principal, receipts: Sequence[str]) -> None:
        """Mark 1 to 1,000 messages as handled. A repeat succeeds.

        Like every call with receipts, it lists those whose lease had ended in LEASE_LOST; the others took effect.
        """
        await self._settle(receipts, partial(self._acknowledge, principal))

    async def ack_one(self, principal: Principal, receipt: str) -> None:
        """Like `ack`, for protocols that answer each receipt separately: its errors name no position in a list."""
        group, leased = self._tokens.lease(receipt, "receipt")
        with hints():
            (is_held,) = await self._acknowledge(principal, group, (leased,))
        if not is_held:
            raise Refused(Error.LEASE_LOST)

    async def _acknowledge(self, principal: Principal, group: str, ranges: Ranges) -> list[bool]:
        """Concurrent calls that each have one message of the same queue share a command."""
        if len(ranges) > 1:
            return await self._forwarding.acknowledge(principal, group, ranges)
        # An invalid range would fail the whole command.
        check_ranges(ranges)
        (leased,) = ranges
        held, position = await self._acks.submit(_AckKey(principal, group, leased.topic, leased.queue), leased)
        return [held[position]]

    async def _ack_shared(self, key: _AckKey, ranges: list[LeasedRange]) -> list[bool]:
        return await self._forwarding.acknowledge(key.principal, key.group, tuple(ranges))

    def names_in_receipt(self, receipt: str) -> tuple[str, str]:
        """Return the consumer group and the topic that a receipt names."""
        group, leased = self._tokens.lease(receipt, "receipt")
        return group, leased.topic

    async def release(self, principal: Principal, receipts: Sequence[str], *, delay_ms: int = 0) -> None:
        """Give back messages that were not handled, and refund their attempts. They are due after `delay_ms`."""
        if delay_ms:
            settle = partial(self._forwarding.postpone, principal, delay_ms=delay_ms)
        else:
            settle = partial(self._forwarding.release, principal)
        await self._settle(receipts, partial(_newest_first, settle))

    def release_soon(self, principal: Principal, messages: Sequence[Received]) -> None:
        """Give back the messages of one `receive` that reached no client. If that fails, their leases expire."""
        leases = [self._tokens.lease(each.receipt, "receipt") for each in messages]
        if leases:
            group, _ = leases[0]
            self._forwarding.release_ranges_soon(principal, group, [leased for _, leased in leases])

    async def nack(
        self,
        principal: Principal,
        receipts: Sequence[str],
        *,
        delay_ms: int = 0,
        reason: str = "",
        dead_letter: bool = False,
    ) -> None:
        """Schedule messages for redelivery after `delay_ms` (default: the group's backoff), or dead-letter them."""
        settle = partial(
            self._forwarding.negative_acknowledge, principal, delay_ms=delay_ms, reason=reason, dead_letter=dead_letter
        )
        await self._settle(receipts, partial(_newest_first, settle))

    async def extend(
        self, principal: Principal, receipts: Sequence[str], *, lease_ms: int = 0, begin_attempt: bool = False
    ) -> None:
        """Let leases run for `lease_ms` (default 30,000) from now. The receipts stay valid.

        With `begin_attempt`, a lease that then runs out uses an attempt.
        """
        settle = partial(
            self._forwarding.extend, principal, lease_ms=lease_ms or EXTEND_MS_DEFAULT, begin_attempt=begin_attempt
        )
        await self._settle(receipts, settle)

    async def _settle(self, receipts: Sequence[str], settle: _Settle) -> None:
        """Apply `settle` to each consumer group's messages. A receipt that is repeated counts once."""
        check_items(len(receipts), 1, MESSAGES_MAX, "receipts")
        # For each group, its messages with their positions in `receipts`.
        by_group: dict[str, dict[LeasedRange, int]] = {}
        for number, receipt in enumerate(receipts):
            group, leased = self._tokens.lease(receipt, f"receipts[{number}]")
            by_group.setdefault(group, {}).setdefault(leased, number)
        results = await outcomes([settle(group, tuple(numbers)) for group, numbers in by_group.items()])
        held: dict[int, bool] = {}
        errors: list[Refused] = []
        for numbers, result in zip(by_group.values(), results, strict=True):
            if isinstance(result, Refused):
                errors.append(result)
            else:
                held.update(zip(numbers.values(), result, strict=True))
        if lost := sorted([number for number, is_held in held.items() if not is_held]):
            listed = ", ".join(map(str, lost[:LOST_NAMED_MAX])) + (", ..." if len(lost) > LOST_NAMED_MAX else "")
            errors.append(Refused(Error.LEASE_LOST, f"receipts[{listed}]"))
        with hints():
            done = sum(held.values())
            if errors and (done or not all(error.row.definite for error in errors)):
                raise not_definite(errors[0], f"at least {done} of {len(receipts)} receipts took effect")
            if errors:
                raise errors[0]


async def _newest_first(settle: _Settle, group: str, ranges: Ranges) -> list[bool]:
    """Give messages back from the highest offset down, and return the results in the order of `ranges`.

    A message that is given back revokes the later ones of its key, whose receipts would then be reported as lost.
    """
    descending = tuple(sorted(ranges, key=lambda leased: leased.first_offset, reverse=True))
    held = dict(zip(descending, await settle(group, descending), strict=True))
    return [held[leased] for leased in ranges]
