"""The methods of `tally.admin` for transactions, and what they return."""

from datetime import datetime
from typing import Literal

from tallymq._base.records import checked_id
from tallymq.admin._calls import Caller, built, check_count, operation, optional_ms
from tallymq.admin._reading import read, result
from tallymq.admin.messages import place_of
from tallymq.exceptions import ConfigurationError
from tallymq.proto import admin_pb2 as pb
from tallymq.types import Duration

EventKind = Literal[
    "prepared",
    "checked",
    "left_in_doubt",
    "decided",
    "visible",
    "delivered",
    "acknowledged",
    "dead_letter",
    "waiting",
    "earlier_epoch",
    "filtered",
    "skipped",
    "passed",
    "unknown",
]


@result
class TransactionHandle:
    """Where a half message is stored.

    Attributes:
        shard: Its shard.
        index: The Raft index of its entry.
        batch: Its batch within the entry.
        record: Its position within the batch.
        instance: The producer instance that prepared it.
        sequence: The number of that producer's frame.

    Example:
        handle = tally.admin.describe_transaction(half.id).transaction.handle
        print(handle.shard, handle.index)
    """

    shard: int
    index: int
    batch: int
    record: int
    instance: int
    sequence: int


@result
class Transaction:
    """A transaction, as the broker knows it.

    Attributes:
        transaction_id: The id, which is also that of its message.
        state: Whether and how it is decided.
        topic: The topic of its message.
        queue: The queue within the topic.
        producer_group: The group that prepared it.
        prepared_time: When it was prepared.
        checks: How often it was checked.
        next_check_time: When it is checked next; None if it is not.
        decided_by: "call", "check", "coordinator" or "operator NAME: REASON"; None while it is in doubt.
        decided_time: When it was decided.
        handle: Where its half message is stored.

    Example:
        for transaction in tally.admin.list_transactions(in_doubt=True).transactions:
            print(transaction.transaction_id, transaction.checks)
    """

    transaction_id: str
    state: Literal["in_doubt", "committed", "rolled_back", "unknown"]
    topic: str
    queue: int
    producer_group: str
    prepared_time: datetime | None
    checks: int
    next_check_time: datetime | None
    decided_by: str | None
    decided_time: datetime | None
    handle: TransactionHandle


@result
class TransactionEvent:
    """A step in the life of a transaction or its message.

    Attributes:
        kind: What happened.
        time: When; None if that is not recorded.
        last_time: When it last happened, if it did several times.
        by: The producer, operator or consumer group involved.
        checks: The number of checks.
        offset: For "visible", the message's offset.
        attempts: How often the message was delivered to the group.
        text: Details.

    Example:
        for event in tally.admin.describe_transaction(half.id).events:
            print(event.time, event.kind)
    """

    kind: EventKind
    time: datetime | None
    last_time: datetime | None
    by: str | None
    checks: int
    offset: int
    attempts: int
    text: str | None


@result
class TransactionStatus:
    """A transaction and its timeline.

    Attributes:
        transaction: The transaction.
        events: From its prepare to its delivery to each group. `memory://` records none.

    Example:
        status = tally.admin.describe_transaction(half.id)
        print(status.transaction.state)
    """

    transaction: Transaction
    events: tuple[TransactionEvent, ...]


@result
class TransactionList:
    """Some transactions.

    Attributes:
        transactions: By shard, oldest first.
        next: Pass it as `after` to continue. None if there are no more.
        in_doubt_total: All messages in doubt, whatever was selected.
        unanswered_total: How many of those had 15 unanswered checks in a row.
        missing_shards: Shards that are left out, because they have no leader now.

    Example:
        found = tally.admin.list_transactions(in_doubt=True)
        print(found.in_doubt_total, found.missing_shards)
    """

    transactions: tuple[Transaction, ...]
    next: str | None
    in_doubt_total: int
    unanswered_total: int
    missing_shards: tuple[int, ...]


class TransactionOperations(Caller):
    """The part of `Operations` that handles transactions."""

    @operation
    async def list_transactions(
        self,
        *,
        in_doubt: bool = False,
        unanswered: bool = False,
        earlier_epoch: bool = False,
        older: Duration | None = None,
        producer_group: str | None = None,
        limit: int = 100,
        after: str | None = None,
        timeout_s: float | None = None,
    ) -> TransactionList:
        """List transactions. One of several messages is listed once while it is in doubt.

        Args:
            in_doubt: Only undecided ones.
            unanswered: Only those with 15 unanswered checks in a row.
            earlier_epoch: Only those in doubt since before a restore or recovery.
            older: Only those prepared at least this long ago.
            producer_group: Only those of this group.
            limit: How many at most.
            after: The `next` of an earlier list.
            timeout_s: Overrides the client's timeout, for each 1,000 transactions.

        Returns:
            The transactions, and how many are in doubt.

        Example:
            stuck = tally.admin.list_transactions(in_doubt=True, older="10m").transactions
        """
        check_count("limit", limit, 1, 1 << 63)
        request = built(
            pb.ListTransactionsRequest,
            in_doubt=in_doubt or earlier_epoch,
            unanswered=unanswered,
            earlier_epoch=earlier_epoch,
            older_ms=optional_ms("older", older),
            producer_group=producer_group,
            after=place_of(after),
        )
        pages = await self._pages(request, pb.ListTransactionsReply, "transactions", limit, timeout_s)
        found = tuple(read(Transaction, each) for page in pages for each in page.transactions)
        # A shard that an earlier page has skipped is left out even if it has a leader again.
        missing = tuple(sorted({number for page in pages for number in page.missing_shards}))
        return read(TransactionList, pages[-1], transactions=found, missing_shards=missing)

    @operation
    async def describe_transaction(self, transaction_id: str, *, timeout_s: float | None = None) -> TransactionStatus:
        """Describe a transaction.

        Args:
            transaction_id: Its id.
            timeout_s: Overrides the client's timeout.

        Returns:
            The transaction and its timeline.

        Raises:
            UnknownTransaction: There is no such transaction, or it was decided too long ago.

        Example:
            print(tally.admin.describe_transaction(half.id).transaction.state)
        """
        request = pb.GetTransactionRequest(transaction_id=checked_id(transaction_id))
        return read(TransactionStatus, await self._call(request, pb.GetTransactionReply, timeout_s))

    @operation
    async def check_transaction(self, transaction_id: str, *, timeout_s: float | None = None) -> int:
        """Check a transaction with its producer group now, instead of when the check is due.

        Args:
            transaction_id: Its id.
            timeout_s: Overrides the client's timeout.

        Returns:
            How many producers of the group are connected. With none, the check is sent when one connects.

        Raises:
            UnknownTransaction: There is no such transaction.

        Example:
            tally.admin.check_transaction(half.id)
        """
        request = pb.CheckTransactionRequest(transaction_id=checked_id(transaction_id))
        return (await self._call(request, pb.CheckTransactionReply, timeout_s)).sessions

    @operation
    async def decide_transaction(
        self, transaction_id: str, *, commit: bool, operator: str, reason: str, timeout_s: float | None = None
    ) -> Transaction:
        """Commit or roll back any producer's transaction. The first decision is final.

        Args:
            transaction_id: Its id.
            commit: True delivers its message, and False discards it.
            operator: Who decides, 1 to 64 bytes.
            reason: Why. It must not be empty, and is clipped to 255 bytes.
            timeout_s: Overrides the client's timeout.

        Returns:
            The decided transaction.

        Raises:
            AlreadyDecided: It has the opposite decision.
            UnknownTransaction: There is no such transaction.

        Example:
            tally.admin.decide_transaction(half.id, commit=True, operator="ann", reason="it is in the ledger")
        """
        if not isinstance(commit, bool):
            raise ConfigurationError(f"commit is True or False, not {commit!r}.")
        request = built(
            pb.DecideTransactionRequest,
            transaction_id=checked_id(transaction_id),
            commit=commit,
            operator=operator,
            reason=reason,
        )
        return read(Transaction, (await self._call(request, pb.DecideTransactionReply, timeout_s)).transaction)
