"""Look up messages and transactions, trigger a check, and force a decision."""

import asyncio
import struct
from collections.abc import AsyncIterator, Callable, Container, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cache, partial
from itertools import takewhile

import structlog
from msgspec.structs import replace

from tallymq.proto.broker_logic.batches import KEY_BYTES_MAX
from tallymq.proto.broker_logic.filters import passes
from tallymq.proto.broker_logic.model import Transaction
from tallymq.proto.broker_logic.reserved_groups import check_producer_group
from tallymq.proto.broker_logic.validation import LIMIT_DEFAULT, LIMIT_MAX, check_id, check_range, check_text
from tallymq.proto.messaging_pb2 import Record, RecordBatch
from tallymq.proto.slices import cut, positions_of
from tallymq.service.core.access.authorizer import CLUSTER, Action, Authorizer, Principal, Resource
from tallymq.service.core.admin.transactions.contents import ContentsReader
from tallymq.service.core.admin.transactions.key_search import find_in_doubt
from tallymq.service.core.admin.transactions.timeline import Event, timeline
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.current_change import concerns
from tallymq.service.core.errors import Error, Refused, clipped, from_outcome
from tallymq.service.core.host import Shard, read_if_kept
from tallymq.service.core.queries.transaction_queries import decisions_of, halves_of, has_message, totals
from tallymq.service.core.queries.watching import catch_up_with_leader
from tallymq.service.core.tasks import Tasks
from tallymq.service.core.transactions.checks import Checks
from tallymq.txn.messages.check_schedule import UNANSWERED_MAX
from tallymq.txn.model.answers import HalfInfo
from tallymq.txn.model.bits import full, of
from tallymq.txn.model.commands import OPERATOR, CheckSent, Decide, Decision, RecordChecks
from tallymq.txn.model.outcomes import Decided, DecisionOutcome
from tallymq.txn.model.types import Inherited, Role, TransactionState
from tallymq.txn.queries import cross_shard, lookup
from tallymq.txn.queries.group_delivery import Matches
from tallymq.txn.queries.transactions import Listed

HALVES_SCANNED_MAX = 20_000
"""Half batches scanned for one page. Bounds the work for a filter that matches little."""
LOOKUP_COST = 20
"""A look at a transaction's other parts may ask another node, so it counts as this many half batches."""
FOLLOW_S = 1.0
"""How long a lagging replica with a known leader gets to catch up before the caller is redirected."""
OPERATOR_BYTES_MAX, REASON_BYTES_MAX, DECIDED_BY_BYTES_MAX = 64, 255, 330
AGE_MS_MAX = 1 << 52

_CURSOR = struct.Struct(">IQII")
"""A page token: shard, log index, batch and record of the last transaction that was listed or scanned."""

log = structlog.get_logger("tallymq.service.transactions")


@dataclass(frozen=True)
class StoredMessage:
    """A message. `transaction` is None if it was published directly.

    `record_batch` is an encoded RecordBatch with this one record, None unless the message was published or committed.
    """

    topic: str
    queue: int
    record_batch: bytes | None
    transaction: Transaction | None


@dataclass(frozen=True)
class TransactionFilter:
    """Selects transactions. `unanswered` selects those in doubt whose checks no producer answers."""

    in_doubt: bool = False
    unanswered: bool = False
    older_ms: int = 0
    producer_group: str = ""
    key: str = ""
    """Selects the half messages in doubt with this key or search key, on the topics that the caller may read."""
    topic: str = ""
    """Only those with a message on this topic."""
    earlier_epoch: bool = False
    """With `in_doubt`: only those from before a restore or a recovery."""
    with_contents: bool = False
    """Whether to add each one's topics and keys."""

    def is_old_enough(self, half: HalfInfo, now_ms: int) -> bool:
        """Return whether a half batch passes `older_ms`."""
        return self.older_ms == 0 or half.prepared_ms <= now_ms - self.older_ms

    def may_omit_participant(self, half: HalfInfo) -> bool:
        """Return whether a half batch is a participant for which its coordinator's row would stand.

        Once it is decided, it has a row of its own, unless the coordinator's shows its contents.
        """
        return half.role is Role.PARTICIPANT and (bool(half.in_doubt) or self.with_contents)

    def needs_lookup(self, half: HalfInfo) -> bool:
        """Return whether the transaction's other parts decide if a half batch is listed."""
        is_on_other_topic = self.topic not in ("", half.topic)
        return half.role is Role.COORDINATOR if is_on_other_topic else self.may_omit_participant(half)

    def records_of(self, half: HalfInfo, now_ms: int) -> int:
        """Return the bit set of the matching transactions in a half batch."""
        if self.producer_group not in ("", half.producer_group) or not self.is_old_enough(half, now_ms):
            return 0
        if self.earlier_epoch and not half.inherited:
            return 0
        # The messages of a half batch that is decided as a whole are listed once, at its first record.
        return half.transactions_in_doubt if self.in_doubt or self.unanswered else half.transactions


@dataclass(frozen=True)
class TransactionPage:
    """A page of transactions. `next` is the token of the next page, empty on the last. Totals ignore the filter.

    For a caller that may not see every producer group, they count only this page.
    """

    transactions: list[Transaction]
    next: bytes
    in_doubt_total: int
    unanswered_total: int
    missing_shards: list[int]


class TransactionAdmin:
    """Transaction use cases."""

    def __init__(self, cluster: Cluster, authorizer: Authorizer, checks: Checks) -> None:
        self._cluster = cluster
        self._authorizer = authorizer
        self._checks = checks

    async def get_message(self, principal: Principal, message_id: bytes) -> StoredMessage:
        """Return a message by its ID."""
        check_id(message_id, "message_id")
        unknown = Refused(Error.UNKNOWN_MESSAGE, message_id.hex())
        async for shard in self._shards_to_search(message_id):
            info = lookup.message(shard.view, message_id, with_decisions=False)
            if info is None:
                continue
            self._authorizer.authorize_found(principal, Action.BROWSE, Resource("topic", info.topic), unknown)
            transaction = None if info.half is None else Transaction(shard.number, info.half, info.record)
            record_batch = None
            if transaction is None or transaction.state is TransactionState.COMMITTED:
                if not (body := read_if_kept(shard, info.reference)):
                    raise unknown
                record_batch = cut(body, 1 << info.record)
            if transaction is not None:
                await self._load_decisions([transaction])
            return StoredMessage(info.topic, info.queue, record_batch, transaction)
        raise unknown

    async def list_transactions(
        self, principal: Principal, criteria: TransactionFilter, after: bytes = b"", limit: int = 0
    ) -> TransactionPage:
        """Return matching transactions by shard, oldest first, from replicas that have caught up with their leaders.

        Shards without a leader are skipped and named. A replica whose leader is known but does not answer reports what
        it has, which is more useful to an operator than an error.
        """
        check_range(limit, 1, LIMIT_MAX, "limit", zero=True)
        check_text(criteria.key, 0, KEY_BYTES_MAX, "key")
        check_range(criteria.older_ms, 0, AGE_MS_MAX, "older_ms")
        if criteria.producer_group:
            check_producer_group(criteria.producer_group, may_be_reserved=True)

        async def count(shard: Shard) -> tuple[int, int]:
            if self._cluster.can_answer_locally(shard):
                await self._catch_up(shard)
            return await self._cluster.query(totals, shard)

        counted, missing = await self._cluster.query_available(count, [*self._cluster.shards.values()])
        in_doubt, unanswered = (sum(numbers) for numbers in zip(*counted.values(), strict=True))
        shards = sorted(counted)
        if criteria.unanswered or criteria.in_doubt or criteria.key:
            # Skip the shards whose count is zero.
            shards = [number for number in shards if counted[number][1 if criteria.unanswered else 0]]
        shows = partial(self._authorizer.shows, principal, "producer_group")
        if criteria.key:
            found, next_page = await self._scan_for_key(principal, shards, criteria, after, limit or LIMIT_DEFAULT)
        else:
            found, next_page = await self._scan(shards, missing, criteria, shows, after, limit or LIMIT_DEFAULT)
        if not shows(""):
            doubts = [each.half.unanswered for each in found if each.state is TransactionState.IN_DOUBT]
            in_doubt, unanswered = len(doubts), sum(count >= UNANSWERED_MAX for count in doubts)
        await self._load_decisions(found)
        if criteria.with_contents:
            await self._load_contents(principal, found)
        return TransactionPage(found, next_page, in_doubt, unanswered, missing)

    async def get_transaction(
        self, principal: Principal, transaction_id: bytes, *, with_contents: bool = False
    ) -> tuple[Transaction, list[Event]]:
        """Return a transaction and its timeline. One in doubt always comes with its contents."""
        shard, half, record = await self._find(principal, Action.DESCRIBE, transaction_id)
        transaction = Transaction(shard.number, half, record)
        await self._load_decisions([transaction])
        if with_contents or transaction.state is TransactionState.IN_DOUBT:
            await self._load_contents(principal, [transaction])
        if transaction.decision is not None:
            # The lookup finds the message's offset from the time of its decision.
            half = replace(half, decisions=(transaction.decision,))
        delivery = lookup.standing(shard.view, half, record, _matches(shard, half, record))
        if delivery is not None and delivery.queue is not None:
            transaction.half = replace(transaction.half, queue=delivery.queue)
        if delivery is not None:
            shows = partial(self._authorizer.shows, principal, "consumer_group")
            groups = [each for each in delivery.groups if shows(each.group)]
            if not self._authorizer.allows(principal, Action.BROWSE, Resource("topic", half.topic)):
                # A handler's exception may quote the body.
                groups = [replace(each, reason="") for each in groups]
            delivery = replace(delivery, groups=tuple(groups))
        return transaction, [*timeline(transaction, delivery)]

    async def check_transaction(self, principal: Principal, transaction_id: bytes) -> int:
        """Make the check of a transaction due now. Return how many producers of its group can answer checks."""
        shard, half, record = await self._find(principal, Action.ADMINISTER, transaction_id)
        half, record = cross_shard.decided_by(shard.view, half, record)
        if half.in_doubt >> record & 1:
            due_now = CheckSent(half.index, half.batch, shard.clock_ms, counted=False)
            await self._cluster.require(shard, RecordChecks((due_now,)))
        return self._checks.producers.instances(half.producer_group)

    async def decide_transaction(
        self, principal: Principal, transaction_id: bytes, *, commit: bool, operator: str, reason: str
    ) -> Transaction:
        """Commit or roll back any producer's transaction. As always, the first decision wins."""
        check_text(operator, 1, OPERATOR_BYTES_MAX, "operator")
        reason = clipped(reason, REASON_BYTES_MAX)
        check_text(reason, 1, REASON_BYTES_MAX, "reason")
        shard, half, record = await self._find(principal, Action.FORCE_DECISION, transaction_id)
        half, record = cross_shard.decided_by(shard.view, half, record)
        if half.coordinator is not None and half.inherited is not Inherited.INCOMPLETE:
            deciding_id = Transaction(shard.number, half, record).deciding_id
            raise Refused(Error.NOT_COORDINATOR, f"its transaction is {deciding_id.hex()}")
        if principal.name not in ("", operator):
            # The authenticated name comes first, because `operator` is only the client's claim.
            operator = f"{clipped(principal.name, OPERATOR_BYTES_MAX)} ({operator})"
        committed, rolled_back = (1 << record, 0) if commit else (0, 1 << record)
        decision = Decision(half.index, half.batch, half.instance, half.sequence, committed, rolled_back)
        text = clipped(f"{operator}: {reason}", DECIDED_BY_BYTES_MAX - len(f"{OPERATOR} "))
        result = await self._cluster.require(shard, Decide.forced(text, decision))
        if isinstance(result, Decided):
            _raise_unless_applied(result.outcomes[0])
        log.info(
            "an operator decided a transaction",
            transaction=transaction_id.hex(),
            outcome="committed" if commit else "rolled back",
            operator=operator,
            reason=reason,
        )
        decided = lookup.half(shard.view, half.index, half.batch, with_decisions=False) or half
        transaction = Transaction(shard.number, decided, record)
        # The decision is committed, so the call must succeed even if a leader change prevents reading its details.
        with suppress(Refused):
            await self._load_decisions([transaction])
        return transaction

    async def _find(self, principal: Principal, action: Action, transaction_id: bytes) -> tuple[Shard, HalfInfo, int]:
        """Return the shard, half batch (without decisions) and record of a transaction, if the action is allowed."""
        check_id(transaction_id, "transaction_id")
        unknown = Refused(Error.UNKNOWN_TRANSACTION, transaction_id.hex())
        async for shard in self._shards_to_search(transaction_id):
            found = lookup.transaction(shard.view, transaction_id, with_decisions=False)
            if found is not None:
                half, record = found
                self._authorizer.authorize_found(
                    principal, action, Resource("producer_group", half.producer_group), unknown
                )
                concerns("producer_group", half.producer_group)
                return shard, half, record
        raise unknown

    async def _shards_to_search(self, message_id: bytes) -> AsyncIterator[Shard]:
        """Yield the local replicas that may have a message, each after it has caught up.

        If the caller exhausts them, raise Refused NOT_LEADER when a shard could not be searched, or when a shard
        without a local replica has the message.
        """
        error: Refused | None = None
        # A caller that has found the message does not care about errors of the remaining shards.
        with Tasks(on_error=lambda _: None) as tasks:
            local = {
                number: shard
                for number, shard in self._cluster.shards.items()
                if self._cluster.can_answer_locally(shard)
            }
            # Catching up costs each leader a heartbeat round, so skip the others if one replica has the message.
            likely = [shard for shard in local.values() if has_message(shard, message_id)] or local.values()
            # All catch up concurrently: a node that lags on every shard delays the caller only once.
            started = [(shard, tasks.start(self._catch_up(shard))) for shard in likely]
            for shard, catching_up in started:
                try:
                    if not await catching_up:
                        # A stale replica can show that a message exists, but not that it does not.
                        error = self._cluster.not_leader(shard)
                except Refused as refused:
                    error = refused
                else:
                    yield shard
        remote = [shard for number, shard in self._cluster.shards.items() if number not in local]
        answers, errors = await self._cluster.query_each(has_message, remote, message_id)
        for number, is_there in answers.items():
            if is_there:
                raise self._cluster.not_leader(self._cluster.shards[number])
        error = next(iter(errors.values()), error)
        if error is not None:
            raise error

    async def _catch_up(self, shard: Shard) -> bool:
        """Wait until the local replica can be read; return whether it is known to have every acknowledged write.

        Raises Refused NOT_LEADER if it has no leader or is far behind.
        """
        loop = asyncio.get_running_loop()
        until_s = loop.time() + FOLLOW_S
        while not shard.is_leader and shard.leader and loop.time() < until_s:
            if shard.is_following:
                return await catch_up_with_leader(self._cluster, shard)
            await asyncio.sleep(FOLLOW_S / 100)
        await self._cluster.catch_up(shard)
        return True

    async def _scan(
        self,
        shards: Sequence[int],
        missing: Container[int],
        criteria: TransactionFilter,
        shows: Callable[[str], bool],
        after: bytes,
        limit: int,
    ) -> tuple[list[Transaction], bytes]:
        """Return the matching transactions after a page token, without their decisions, and the next token."""
        first_shard, first_index, first_batch, after_record = self._parse_cursor(after)
        found: list[Transaction] = []
        scanned = 0
        for shard in (self._cluster.shards[number] for number in shards if number >= first_shard):
            start = (first_index, first_batch) if shard.number == first_shard else (0, 0)
            while page := await self._halves(shard, start, criteria):
                for half in page:
                    records = criteria.records_of(half, shard.clock_ms) if shows(half.producer_group) else 0
                    if (shard.number, half.index, half.batch) == (first_shard, first_index, first_batch):
                        records &= ~full(min(after_record + 1, half.reference.count))
                        if not records:
                            continue
                    scanned += LOOKUP_COST if records and criteria.needs_lookup(half) else 1
                    if records and not await self._is_listed(Transaction(shard.number, half, 0), criteria, missing):
                        records = 0
                    for record in positions_of(records):
                        if len(found) == limit:
                            last = found[-1]
                            return found, _CURSOR.pack(last.shard, last.half.index, last.half.batch, last.record)
                        found.append(Transaction(shard.number, half, record))
                    if scanned >= HALVES_SCANNED_MAX:
                        return found, _CURSOR.pack(shard.number, half.index, half.batch, half.reference.count - 1)
                start = (half.index, half.batch + 1)
                await asyncio.sleep(0)
        return found, b""

    async def _is_listed(self, first: Transaction, criteria: TransactionFilter, missing: Container[int]) -> bool:
        """Return whether a half batch is on the wanted topic, and no other one stands for its transaction."""
        half = first.half
        if criteria.topic not in ("", half.topic):
            if half.role is not Role.COORDINATOR:
                return False
            (contents,) = await ContentsReader(self._cluster).read([first])
            return not contents.is_complete or any(each.topic == criteria.topic for each in contents.topics)
        if half.coordinator is None or first.decides_itself or not criteria.may_omit_participant(half):
            return True
        # A participant whose coordinator is missing would otherwise hold up its keys unseen.
        home = self._cluster.shards.get(half.coordinator.shard)
        if home is None or home.number in missing:
            return True
        return not await self._cluster.query(has_message, home, first.deciding_id)

    async def _scan_for_key(
        self, principal: Principal, shards: Sequence[int], criteria: TransactionFilter, after: bytes, limit: int
    ) -> tuple[list[Transaction], bytes]:
        """Like `_scan`, but a page covers one shard, whose leader must serve it."""
        first_shard, index, batch, record = self._parse_cursor(after)
        if not (left := [number for number in shards if number >= first_shard]):
            return [], b""
        shard = self._cluster.shards[left[0]]

        def admits(half: HalfInfo) -> bool:
            return (
                criteria.topic in ("", half.topic)
                and criteria.producer_group in ("", half.producer_group)
                and criteria.is_old_enough(half, shard.clock_ms)
                and self._authorizer.shows(principal, "producer_group", half.producer_group)
                and self._authorizer.allows(principal, Action.BROWSE, Resource("topic", half.topic))
            )

        start = (index, batch, record) if shard.number == first_shard else (0, 0, 0)
        found, place = await find_in_doubt(self._cluster, shard, criteria.key, admits, start, limit)
        if place is not None:
            return found, _CURSOR.pack(shard.number, *place)
        return found, _CURSOR.pack(left[1], 0, 0, 0) if left[1:] else b""

    def _parse_cursor(self, after: bytes) -> tuple[int, ...]:
        if not after:
            return 0, 0, 0, 0
        if len(after) != _CURSOR.size or _CURSOR.unpack(after)[0] not in self._cluster.shards:
            raise Refused(Error.OUT_OF_RANGE, "after is not from an earlier reply")
        return _CURSOR.unpack(after)

    async def _halves(self, shard: Shard, start: tuple[int, int], criteria: TransactionFilter) -> list[HalfInfo]:
        """Return the next half batches of a shard. They are in prepare order, so the first too young ends the scan."""
        listed = Listed.IN_DOUBT if criteria.in_doubt else Listed.ALL
        page = await halves_of(self._cluster, shard, Listed.UNANSWERED if criteria.unanswered else listed, *start)
        return list(takewhile(lambda half: criteria.is_old_enough(half, shard.clock_ms), page))

    async def _load_contents(self, principal: Principal, transactions: Sequence[Transaction]) -> None:
        """Set `contents` on each transaction, with the keys of the topics that the caller may read."""

        def shows_keys(topic: str) -> bool:
            return self._authorizer.allows(principal, Action.BROWSE, Resource("topic", topic))

        found = await ContentsReader(self._cluster, shows_keys).read(transactions)
        for transaction, contents in zip(transactions, found, strict=True):
            transaction.contents = contents

    async def _load_decisions(self, transactions: Iterable[Transaction]) -> None:
        """Set `decision` on each decided transaction. A half batch may have thousands, so read them in pages."""
        halves: dict[tuple[int, int, int], dict[int, Transaction]] = {}
        for each in transactions:
            if each.state is not TransactionState.IN_DOUBT:
                halves.setdefault((each.shard, each.half.index, each.half.batch), {})[each.record] = each
        for (number, index, batch), records in halves.items():
            shard, missing, first = self._cluster.shards[number], of(records), 0
            while missing and (page := await decisions_of(self._cluster, shard, index, batch, first)):
                for decision in page:
                    for record in positions_of(decision.bits & missing):
                        records[record].decision = decision
                    missing &= ~decision.bits
                first += len(page)
                await asyncio.sleep(0)


def may_list_transactions(
    authorizer: Authorizer, principal: Principal, criteria: TransactionFilter, **_: object
) -> None:
    """Require the right to describe the producer group if the call names one, and otherwise an identity."""
    if criteria.producer_group:
        authorizer.authorize(principal, Action.DESCRIBE, Resource("producer_group", criteria.producer_group))
    else:
        authorizer.authorize(principal, Action.DISCOVER, CLUSTER)


def _matches(shard: Shard, half: HalfInfo, number: int) -> Matches:
    """Return the test of a message against filters. It reads the message only if a group has one."""

    @cache
    def record() -> Record:
        return RecordBatch.FromString(cut(shard.read(half.reference), 1 << number)).records[0]

    return lambda tags, where: passes(record(), tags, where)


def _raise_unless_applied(outcome: DecisionOutcome) -> None:
    if outcome.refusal is not None:
        raise from_outcome(outcome.refusal)
    if outcome.already_committed:
        raise Refused(Error.ALREADY_COMMITTED)
    if outcome.already_rolled_back:
        raise Refused(Error.ALREADY_ROLLED_BACK)
