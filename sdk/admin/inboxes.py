"""The methods of `tally.admin` that work on a consumer's inbox, and what they return."""

import contextlib
from collections import Counter
from collections.abc import AsyncIterator, Callable
from dataclasses import asdict
from datetime import datetime
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from google.protobuf.message import Message as Protobuf

from tallymq._base import times
from tallymq._base.records import check_name
from tallymq._base.settings import keep_ms_of
from tallymq.admin._calls import Caller, check_count, operation
from tallymq.admin._reading import result
from tallymq.exceptions import REFUSAL_CLASSES, ClosedError, ConfigurationError
from tallymq.proto import admin_pb2 as pb
from tallymq.proto.refusals import Error
from tallymq.types import Duration, Time, utc_time

if TYPE_CHECKING:
    from tallymq._db.access import OwnConnection
    from tallymq._pruning.pruning import Call
    from tallymq.admin._reconcile.comparing import Comparison
    from tallymq.admin._reconcile.ledger import Ledger

DIFFERENCES_MAX = 1_000_000
RowKind = Literal["inbox", "key_locks", "fence_rows", "markers"]
UnknownGroup = REFUSAL_CLASSES[Error.UNKNOWN_GROUP]


@result
class Difference:
    """A place where the databases and the topic disagree.

    Attributes:
        kind: "lost": the group acknowledged the message, and the inbox has no row for it. "unsent": the sender has a
            key that no message has, and the group has not applied it. "uncertain": the same, but the group may have
            applied a message that is gone, or its message may be on its way, so do not send it again unchecked.
            "unrecorded": the sender has none of a message's keys.
        message_id: The message. This and its position are None for "unsent" and "uncertain".
        queue: Its queue.
        offset: Its position there.
        time: When it became visible; for a sender's key, the query's second column.
        key: The sender's key, or the message's first one. None for "lost".

    Example:
        for difference in tally.admin.reconcile("bank-b", "transfers", inbox="sqlite:///b.db").differences:
            print(difference.kind, difference.message_id)
    """

    kind: Literal["lost", "unsent", "uncertain", "unrecorded"]
    message_id: str | None = None
    queue: int | None = None
    offset: int | None = None
    time: datetime | None = None
    key: str | None = None


@result
class UncheckedRange:
    """Offsets of a queue with messages that could not be checked.

    Attributes:
        queue: The queue.
        first_offset: The first such message.
        end_offset: The offset after the last one.
        messages: How many there are in the range.
        reason: "retention" has removed them, or they are before `since`. Or they have no row, but the inbox was
            "pruned" there, or the group may have "skipped" them: by its start, a reset, an earlier filter, a
            consumer's filter, or the deletion of a dead letter.
            "no_inbox" is for Celery tasks that are not known to be an `InboxTask`.
            "purged" covers all offsets up to the end of the last purge. "purged_delayed" messages had no offsets.

    Example:
        for gap in tally.admin.reconcile("bank-b", "transfers", inbox="sqlite:///b.db").unchecked:
            print(gap.queue, gap.reason)
    """

    queue: int
    first_offset: int
    end_offset: int
    messages: int
    reason: Literal["retention", "since", "pruned", "skipped", "no_inbox", "purged", "purged_delayed"]


@result
class Reconciliation:
    """The result of `reconcile`.

    Attributes:
        checked: The finished messages that were looked up in the inbox.
        lost: How many of them have lost their effect.
        repaired: How many of those were delivered again.
        redelivering: Messages of an earlier repair or redrive that the group has not finished yet.
        unsent: The sender's keys that no message has, and that the group has not applied.
        unrecorded: The messages that have none of the sender's keys.
        pending: The topic's messages that are in doubt, delayed or held. Their keys are matched too.
        differences: The first `limit` differences.
        unchecked: What could not be checked.
        uncertain: The sender's keys that no message has, but that the group may have applied, or may yet get.
        orphans: The messages that the inbox has and the topic has lost. Counted only if a key has no message.
        overtaken: The lost messages that a repair has left out to keep the order of their keys.
        on_the_way: Why any key without a message may yet get one, as while rows wait in the sender's outbox; or None.

    Example:
        found = tally.admin.reconcile("bank-b", "transfers", inbox="sqlite:///b.db")
        print(found.checked, found.lost)
    """

    checked: int
    lost: int
    repaired: int
    redelivering: int
    unsent: int
    unrecorded: int
    pending: int
    differences: tuple[Difference, ...]
    unchecked: tuple[UncheckedRange, ...]
    uncertain: int = 0
    orphans: int = 0
    overtaken: int = 0
    on_the_way: str | None = None

    @property
    def is_consistent(self) -> bool:
        """Whether no difference was found, or all were repaired."""
        return self.lost == self.repaired and not (self.unsent or self.uncertain or self.unrecorded)


@result
class InboxPruning:
    """What `prune_inbox` did for one group and topic.

    Attributes:
        group: The consumer group.
        topic: The topic; None if the broker does not know the group.
        deleted: The rows that were deleted, or would be.
        before: The earliest horizon of the topic's queues. An unfinished message keeps it from advancing.
        skipped: Why it was not pruned, or not to the end; None if it was.

    Example:
        for pruning in tally.admin.prune_inbox("sqlite:///b.db", keep="30d"):
            print(pruning.group, pruning.deleted)
    """

    group: str
    topic: str | None
    deleted: int = 0
    before: datetime | None = None
    skipped: str | None = None


@result
class TablePruning:
    """What `prune_tables` did for one kind of row.

    Attributes:
        rows: The kind.
        group: The consumer group of inbox rows; None for the other kinds.
        topic: As in `InboxPruning`; None for the other kinds.
        deleted: The rows that were deleted, or would be.
        before: As in `InboxPruning`; None for the other kinds.
        skipped: Why the rows were not pruned, or not to the end; None if they were.

    Example:
        for pruning in tally.admin.prune_tables("sqlite:///b.db", keep="30d"):
            print(pruning.rows, pruning.deleted)
    """

    rows: RowKind
    group: str | None = None
    topic: str | None = None
    deleted: int = 0
    before: datetime | None = None
    skipped: str | None = None


class PruningChoice(NamedTuple):
    """The arguments of `prune_inbox`. `progress` gets the number of rows in each batch."""

    keep: Duration
    group: str | None
    topic: str | None
    dry_run: bool
    progress: Callable[[int], object] = lambda _: None


class InboxOperations(Caller):
    """The part of `Operations` that reads and cleans inboxes. It imports the database code on use."""

    @operation
    async def reconcile(
        self,
        group: str,
        topic: str,
        *,
        inbox: object,
        repair: bool = False,
        skip_held: bool = False,
        include_overtaken: bool = False,
        since: Time | None = None,
        sent_query: str | None = None,
        sent_from: object = None,
        limit: int = 1_000,
        on_difference: Callable[[Difference], object] | None = None,
        progress: Callable[[int, int], object] | None = None,
        timeout_s: float | None = None,
    ) -> Reconciliation:
        """Find the messages that a group has acknowledged and whose effect its database has lost.

        Producers and consumers may keep running. The callbacks run on the client's event loop, and must not block.

        Args:
            group: The consumer group. All its handlers of this topic must use this inbox.
            topic: The topic.
            inbox: The group's database, in any form that a client's `inbox` takes.
            repair: Deliver the lost messages again, to this group only. It is safe to repeat. On a key-ordered topic,
                a message stays lost if a later message of its key has overtaken it, or may have.
            skip_held: With `repair`, leave out what handlers would send twice: the messages of batch handlers, sagas
                and plain Celery tasks. Otherwise such a handler's message becomes a dead letter.
            include_overtaken: With `repair`, deliver the overtaken messages too. That is right for a handler that adds
                something, and wrong for one that sets a state.
            since: Leave out the messages that became visible earlier.
            sent_query: A SELECT of the keys that were sent, to compare with the messages' `key` and `keys`. A second
                column may hold the time; a key from before the messages that were read is then not reported,
                and one that is newer than all that the group can have applied is "unsent" rather than "uncertain".
            sent_from: The database of that query: a URL, a blocking engine, or a function that connects.
            limit: How many differences the result holds, 0 to 1,000,000. The counts cover all.
            on_difference: Called with each difference, whatever the limit.
            progress: Called with the offsets that were read, and their total.
            timeout_s: Overrides the client's timeout, for each call to the broker.

        Returns:
            The differences, and the ranges that could not be checked.

        Raises:
            UnknownGroup: There is no such group.
            UnknownTopic: There is no such topic.

        Example:
            found = tally.admin.reconcile("bank-b", "transfers", inbox="sqlite:///b.db", repair=True)
            print(found.lost, found.repaired, found.unchecked)
        """
        from tallymq._db.access import opened, own_source
        from tallymq.admin._reconcile.comparing import Comparison, Request
        from tallymq.admin._reconcile.ledger import Ledger

        check_count("limit", limit, 0, DIFFERENCES_MAX)
        if bool(sent_query) != (sent_from is not None) or not isinstance(sent_query, str | None):
            raise ConfigurationError("sent_query, which is SQL, and sent_from go together.")
        if (skip_held or include_overtaken) and not repair:
            raise ConfigurationError("skip_held and include_overtaken need repair=True.")
        names = check_name(group, "Consumer group"), check_name(topic, "Topic")
        sent = (own_source(sent_from), sent_query) if sent_query else None
        since_ms = 0 if since is None else times.time_ms("since", since)
        request = Request(*names, since_ms, sent, progress, skip_held, include_overtaken)
        with contextlib.closing(Ledger()) as found:
            async with opened(inbox) as database:
                comparison = Comparison(self._calling(timeout_s), database, found, request)
                await comparison.run()
            return await _report(comparison, found, limit, on_difference, repair=repair)

    @operation
    async def prune_inbox(
        self,
        inbox: object,
        *,
        keep: Duration,
        group: str | None = None,
        topic: str | None = None,
        dry_run: bool = False,
        timeout_s: float | None = None,
    ) -> list[InboxPruning]:
        """Delete old rows of an inbox once, as `inbox_keep=` does from time to time. Consumers may keep running.

        Args:
            inbox: The database, in any form that a client's `inbox` takes.
            keep: How long rows are kept, such as "30d"; at least a minute.
            group: Only this consumer group. By default, all that have rows.
            topic: Only this topic. By default, all that each group reads.
            dry_run: Only count the rows.
            timeout_s: Overrides the client's timeout, for each call to the broker.

        Returns:
            One item for each group and topic.

        Raises:
            UnknownGroup: The broker has no such group.
            UnknownTopic: There is no such topic.

        Example:
            deleted = sum(each.deleted for each in tally.admin.prune_inbox("sqlite:///b.db", keep="30d"))
        """
        return await self._prune_inbox(inbox, PruningChoice(keep, group, topic, dry_run), timeout_s)

    @operation
    async def prune_tables(
        self,
        database: object,
        *,
        keep: Duration,
        group: str | None = None,
        topic: str | None = None,
        dry_run: bool = False,
        timeout_s: float | None = None,
    ) -> list[TablePruning]:
        """Like `prune_inbox`, and also delete the key locks, fence rows and markers that other clients leave behind.

        Args:
            database: A sender's or a receiver's database. All its producers must use this cluster.
            keep: How long inbox rows are kept. So are markers that the broker has forgotten, but for at least 7 days.
            group: Only this consumer group's inbox rows and key locks.
            topic: Only this topic's inbox rows and key locks.
            dry_run: Only count the rows.
            timeout_s: Overrides the client's timeout, for each call to the broker.

        Returns:
            The items of `prune_inbox`, and one for each other kind of row whose table exists.

        Raises:
            ConfigurationError: The database has none of the tables, or its role lacks a right.

        Example:
            deleted = sum(each.deleted for each in tally.admin.prune_tables("sqlite:///b.db", keep="30d"))
        """
        return await self._prune_tables(database, PruningChoice(keep, group, topic, dry_run), timeout_s)

    async def _prune_inbox(self, inbox: object, choice: PruningChoice, timeout_s: float | None) -> list[InboxPruning]:
        from tallymq._db.access import opened

        keep_ms = keep_ms_of("keep", choice.keep)
        call = self._calling(timeout_s)
        await _check_names(call, choice.group, choice.topic)
        async with opened(inbox) as database:
            return await _prune_groups(call, database, choice, keep_ms)

    async def _prune_tables(
        self, database: object, choice: PruningChoice, timeout_s: float | None
    ) -> list[TablePruning]:
        from tallymq._db.access import opened
        from tallymq._pruning.leftovers import Leftovers, tables_to_prune

        keep_ms = keep_ms_of("keep", choice.keep)
        call = self._calling(timeout_s)
        await _check_names(call, choice.group, choice.topic)
        done: list[TablePruning] = []
        async with opened(database) as connection:
            tables = await connection.run(tables_to_prune)
            leftovers = Leftovers(call, connection, dry_run=choice.dry_run)
            if "tallymq_inbox" in tables:
                pruned = await _prune_groups(call, connection, choice, keep_ms)
                done += [TablePruning(rows="inbox", **asdict(each)) for each in pruned]
            if "tallymq_turn" in tables:
                done.append(await _total("key_locks", leftovers.idle_key_locks(choice.group, choice.topic), choice))
            if "tallymq_txn" in tables:
                done.append(await _total("fence_rows", leftovers.fence_rows(), choice))
                done.append(await _total("markers", leftovers.markers(keep_ms), choice))
        return done

    def _calling(self, timeout_s: float | None) -> Call:
        async def call[Reply: Protobuf](request: Protobuf, reply_type: type[Reply], /) -> Reply:
            if self._access.closed:
                raise ClosedError("The client was closed.")
            return await self._call(request, reply_type, timeout_s)

        return call


async def _check_names(call: Call, group: str | None, topic: str | None) -> None:
    if group is not None:
        check_name(group, "Consumer group")
    if topic is not None:
        await call(pb.GetTopicRequest(name=check_name(topic, "Topic")), pb.GetTopicReply)


async def _prune_groups(call: Call, inbox: OwnConnection, choice: PruningChoice, keep_ms: int) -> list[InboxPruning]:
    from tallymq._inbox.sql import pruning

    await inbox.run(pruning.require_visible)
    done: list[InboxPruning] = []
    for name in [choice.group] if choice.group else await inbox.run(lambda _dialect: pruning.groups()):
        try:
            queues = (await call(pb.GetGroupRequest(name=name), pb.GetGroupReply)).group.queues
        except UnknownGroup:
            if choice.group:
                raise
            done.append(InboxPruning(group=name, topic=None, skipped="the broker has no such group"))
            continue
        topics = sorted({queue.topic for queue in queues if choice.topic in (None, queue.topic)})
        done += [await _prune(call, inbox, name, each, keep_ms, choice) for each in topics]
    return done


async def _total(rows: RowKind, batches: AsyncIterator[int], choice: PruningChoice) -> TablePruning:
    from tallymq._pruning.pruning import Skipped

    deleted = 0
    try:
        async for count in batches:
            deleted += count
            choice.progress(count)
    except Skipped as error:
        return TablePruning(rows=rows, deleted=deleted, skipped=str(error))
    return TablePruning(rows=rows, deleted=deleted)


async def _prune(
    call: Call, inbox: OwnConnection, group: str, topic: str, keep_ms: int, choice: PruningChoice
) -> InboxPruning:
    from tallymq._pruning.pruning import Pruner, Skipped

    pruner = Pruner(call, inbox, group, topic, keep_ms, choice.progress)
    try:
        await (pruner.count() if choice.dry_run else pruner.prune())
    except Skipped as error:
        return InboxPruning(group=group, topic=topic, deleted=pruner.deleted, skipped=str(error))
    before = utc_time(min(bound.before_ms for bound in pruner.bounds.values()))
    return InboxPruning(group=group, topic=topic, deleted=pruner.deleted, before=before)


async def _report(
    comparison: Comparison, found: Ledger, limit: int, tell: Callable[[Difference], object] | None, *, repair: bool
) -> Reconciliation:
    from tallymq.admin._reconcile.ledger import UNPROVEN

    counts, kept = Counter[str](), list[Difference]()
    async for difference in _differences(found, comparison):
        counts[difference.kind] += 1
        if len(kept) < limit:
            kept.append(difference)
        if tell is not None:
            tell(difference)
    ranges: list[Any] = [(queue, first, end, end - first, reason) for queue, first, end, reason in comparison.unread]
    ranges += [(queue, 0, 0, count, "purged_delayed") for queue, count in comparison.purged_delayed.items()]
    ranges += [row async for rows in found.pages(UNPROVEN) for row in rows]
    repaired = await comparison.repair() if repair else 0
    return Reconciliation(
        checked=comparison.checked,
        lost=counts["lost"],
        repaired=repaired,
        overtaken=counts["lost"] - repaired if repair and comparison.leaves_out_overtaken else 0,
        on_the_way=(comparison.on_the_way or None) if counts["uncertain"] else None,
        redelivering=comparison.redelivering,
        unsent=counts["unsent"],
        uncertain=counts["uncertain"],
        orphans=comparison.orphans,
        unrecorded=counts["unrecorded"],
        pending=comparison.pending,
        differences=tuple(kept),
        unchecked=tuple(
            UncheckedRange(queue=queue, first_offset=first, end_offset=end, messages=count, reason=reason)
            for queue, first, end, count, reason in sorted(ranges)
        ),
    )


async def _differences(found: Ledger, comparison: Comparison) -> AsyncIterator[Difference]:
    from tallymq.admin._reconcile.ledger import LOST, UNRECORDED, UNSENT

    async for rows in found.pages(LOST):
        for id_, queue, offset, time_ms in rows:
            yield Difference(kind="lost", message_id=id_.hex(), queue=queue, offset=offset, time=utc_time(time_ms))
    async for rows in found.pages(UNSENT, comparison.read_from_ms):
        for key, time_ms in rows:
            kind: Literal["uncertain", "unsent"] = "uncertain" if comparison.is_uncertain(time_ms) else "unsent"
            yield Difference(kind=kind, key=key.decode(errors="replace"), time=time_ms and utc_time(time_ms))
    async for rows in found.pages(UNRECORDED):
        for id_, queue, offset, time_ms, key in rows:
            place = {"message_id": id_.hex(), "queue": queue, "offset": offset}
            yield Difference(kind="unrecorded", time=utc_time(time_ms), key=key.decode(errors="replace"), **place)
