"""The method of `tally.admin` that tells where a message is, and what it returns."""

from collections.abc import Callable
from datetime import datetime
from typing import TYPE_CHECKING, Literal

from tallymq._base import times
from tallymq._base.records import KEY_BYTES_MAX, check_name
from tallymq.admin._calls import Caller, built, check_count, operation
from tallymq.admin._reading import read, result
from tallymq.exceptions import ConfigurationError, TallyError, Unavailable
from tallymq.proto import admin_pb2 as pb
from tallymq.types import Time

if TYPE_CHECKING:
    from tallymq._db.background_sql import Make
    from tallymq._db.sources import Source
    from tallymq._shared.message_search.advice import Inboxes
    from tallymq._shared.message_search.databases import Tables
    from tallymq._shared.message_search.search import Search


@result
class TracedDelivery:
    """What a consumer group has done with a message.

    Attributes:
        group: The group.
        state: "skipped": the group started after it, or was reset past it. "passed": the group is past it, and the
            broker cannot tell whether a consumer handled it.
        attempts: The deliveries of a message that is in flight, retrying or dead.
        time: When its lease ends, its retry is due or it died.
        error: Why its last attempt failed, if that is recorded.
        detail: Explains the state.
        paused: Whether the group is paused on the topic.
        redriven: Whether the state is that after a redrive, a repair or a RocketMQ consumer's retry.
        inbox: Whether the inbox has its row; "pruned" if that may have been deleted. None if it was not checked.
        overtaken: For a dead letter, whether a later message of its key has overtaken it. Otherwise None.

    Example:
        for delivery in tally.admin.trace_message("order-17").messages[0].groups:
            print(delivery.group, delivery.state)
    """

    group: str
    state: Literal[
        "waiting", "in_flight", "retrying", "dead", "acknowledged", "filtered", "skipped", "passed", "unknown"
    ]
    attempts: int
    time: datetime | None
    error: str | None
    detail: str | None
    paused: bool
    redriven: bool
    inbox: Literal["applied", "applied_before_replay", "missing", "pruned"] | None
    overtaken: Literal["yes", "no", "unknown"] | None = None


@result
class TracedMessage:
    """A message that the broker has, or remembers.

    Attributes:
        message_id: Its id.
        state: "held": an earlier message of its key is in doubt. "expired": retention has left only a dead letter.
            "accepted": it was published or committed, but is not among the messages that were searched.
        topic: Its topic.
        queue: Its queue.
        offset: Its position there, once it is visible.
        time: When it was prepared, is due or became visible, according to its state.
        key: Its key, if it is committed and stored.
        producer_group: Its producers, if it is in doubt or rolled back.
        transaction_id: Likewise its transaction.
        groups: The consumer groups with a position on its queue.

    Example:
        for traced in tally.admin.trace_message("order-17").messages:
            print(traced.topic, traced.state)
    """

    message_id: str
    state: Literal[
        "in_doubt", "rolled_back", "accepted", "delayed", "cancelled", "held", "visible", "expired", "unknown"
    ]
    topic: str
    queue: int
    offset: int | None
    time: datetime | None
    key: str | None
    producer_group: str | None
    transaction_id: str | None
    groups: tuple[TracedDelivery, ...]


@result
class TracedRow:
    """A row of the sender's or the receiver's database.

    Attributes:
        table: Its table.
        id: Its id there.
        state: "waiting" (or only just sent) or "rejected" in an outbox, "committed" for a transaction's marker, and
            "applied" for an inbox row whose message was not found.
        topic: The message's topic.
        group: The producer or consumer group, if the table has one.
        error: Why it was rejected.

    Example:
        for row in tally.admin.trace_message("order-17", inbox="sqlite:///b.db").rows:
            print(row.table, row.state)
    """

    table: str
    id: str
    state: Literal["waiting", "rejected", "committed", "applied"]
    topic: str
    group: str | None
    error: str | None


@result
class TraceAdvice:
    """Something that would help.

    Attributes:
        reason: Why.
        command: A shell command. It has DATABASE_URL in place of a database's address.

    Example:
        for advice in tally.admin.trace_message("order-17").advice:
            print(advice.reason, advice.command)
    """

    reason: str
    command: str


@result
class MessageTrace:
    """The result of `trace_message`.

    Attributes:
        messages: The matches, oldest first.
        rows: The matches in the databases.
        topics: How many topics were searched. Those that you may not describe are never counted or named.
        is_complete: False if a failure, a missing grant or the limit kept stored messages from the search.
        unchecked: A sentence for each thing that could not be checked.
        advice: What to do next.

    Example:
        trace = tally.admin.trace_message("order-17")
        print(trace.is_complete, trace.unchecked)
    """

    messages: tuple[TracedMessage, ...]
    rows: tuple[TracedRow, ...]
    topics: int
    is_complete: bool
    unchecked: tuple[str, ...]
    advice: tuple[TraceAdvice, ...]


class TraceOperations(Caller):
    """The part of `Operations` that traces messages. It imports the database code on use."""

    @operation
    async def trace_message(
        self,
        key_or_id: str,
        *,
        topic: str | None = None,
        group: str | None = None,
        since: Time | None = None,
        until: Time | None = None,
        sent_from: object = None,
        inbox: object = None,
        limit: int = 20,
        progress: Callable[[int, int, int], object] | None = None,
        timeout_s: float | None = None,
    ) -> MessageTrace:
        """Tell where a message is, and what each consumer group has done with it. It changes nothing.

        Keys have no index, so the nodes read the stored messages. On a large cluster, give `topic` or `since`.

        Args:
            key_or_id: A key, search key, message id, outbox id, saga's id or RocketMQ `msgId`.
            topic: Only this topic. By default, all that you may read.
            group: Only this consumer group.
            since: Leave out what became visible earlier. Messages that are not visible yet are always included.
            until: Leave out what became visible later.
            sent_from: The sender's database, in any form that a client's `checker` takes.
            inbox: The receiver's database, likewise.
            limit: How many of the newest messages, 1 to 1,000. The oldest unfinished ones are added: up to as many
                that a group has begun, that wait, and that are dead letters.
            progress: Called on the client's event loop with the shards and queues that are done, their total, and the
                number of messages read.
            timeout_s: Overrides the client's timeout, for each call to the broker.

        Returns:
            What was found. A shard or database that fails is listed in `unchecked`.

        Raises:
            UnknownTopic: There is no such topic.
            UnknownGroup: There is no such group.

        Example:
            for message in tally.admin.trace_message("order-17", inbox="sqlite:///b.db").messages:
                print(message.state, [(each.group, each.state, each.inbox) for each in message.groups])
        """
        from tallymq._db.access import own_source
        from tallymq._shared.message_search.databases import Tables
        from tallymq._shared.message_search.search import LIMIT_MAX, Query, Search

        check_count("limit", limit, 1, LIMIT_MAX)
        names = (check_name(topic, "Topic") if topic else "", check_name(group, "Consumer group") if group else "")
        query = Query(_checked_key(key_or_id), *names, *_period(since, until), limit, progress=progress)
        sender, receiver = (None if each is None else own_source(each) for each in (sent_from, inbox))
        search = Search(lambda request, reply: self._call(request, reply, timeout_s), TallyError, query)
        tables = Tables(search)
        has_sender = await _read(search, "the sender's database", sender, tables.read_unsent)
        try:
            await search.run()
        except Unavailable as error:
            if not tables.rows:
                raise
            search.note("the broker", error.message)
        await _read(search, "the sender's database", sender if has_sender else None, tables.read_markers)
        await _read(search, "the inbox's database", receiver, tables.read_inbox)
        return _report(search, tables, has_sender=sender is not None, has_inbox=receiver is not None)


def _report(search: Search, tables: Tables, *, has_sender: bool, has_inbox: bool) -> MessageTrace:
    from tallymq._shared.message_search.advice import repeat_step, steps_for

    databases = ("--from", "DATABASE_URL") * has_sender + ("--inbox", "DATABASE_URL") * has_inbox
    steps = [*steps_for(search, tables.inboxes, databases), *tables.steps]
    if not (search.messages or tables.rows or has_sender):
        reason = "It may wait in the sender's outbox."
        steps.append(repeat_step(reason, search.query, "--from", "DATABASE_URL", *databases))
    return MessageTrace(
        messages=tuple(_message(each, search, tables.inboxes) for each in search.messages),
        rows=tuple(TracedRow(**vars(each)) for each in tables.rows),
        topics=search.topics,
        is_complete=search.is_complete,
        unchecked=tuple(search.unchecked),
        advice=tuple(TraceAdvice(**each._asdict()) for each in steps),
    )


def _checked_key(key: object) -> str:
    if not isinstance(key, str) or not 1 <= len(built(pb.TraceQueueRequest, key=key).key.encode()) <= KEY_BYTES_MAX:
        raise ConfigurationError(f"A key or id is a text of 1 to {KEY_BYTES_MAX:,} bytes.")
    return key


def _period(since: Time | None, until: Time | None) -> tuple[int, int]:
    since_ms = 0 if since is None else times.time_ms("since", since)
    until_ms = 0 if until is None else times.time_ms("until", until)
    if 0 < until_ms < since_ms:
        raise ConfigurationError("The period ends before it begins.", hint="Swap since and until.")
    return since_ms, until_ms


async def _read(search: Search, place: str, source: Source | None, steps: Make[None]) -> bool:
    """Run steps on a database, if there is one, and return whether that succeeded."""
    from tallymq._db.access import OwnConnection

    if source is None:
        return False
    database = OwnConnection(source, "It")
    try:
        await database.run(steps)
    except TallyError as error:
        search.note(place, error.message)
        return False
    finally:
        await database.close()
    return True


def _message(found: pb.TracedMessage, search: Search, inboxes: Inboxes) -> TracedMessage:
    groups = [
        read(
            TracedDelivery,
            each,
            inbox=inboxes.get((found.message_id, each.group)),
            overtaken=search.overtaken(found, each),
        )
        for each in found.groups
    ]
    return read(TracedMessage, found, key=found.key.decode(errors="replace") or None, groups=tuple(groups))
