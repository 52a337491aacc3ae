"""Finds the messages that are still on their way to a topic: in the sender's outbox, or in the broker but not visible.

A message goes from a relay's table or the kept rows to the outbox, and is then in doubt, delayed, held and visible.
Everything is read in that order, so a message that moves on meanwhile is seen twice rather than missed.
"""

from collections.abc import AsyncIterator, Generator
from functools import partial

from tallymq._db import source_tables
from tallymq._db.access import OwnConnection
from tallymq._db.background_sql import Make
from tallymq._db.source_tables import MESSAGES
from tallymq._db.steps import Rows, Statement
from tallymq._db.tables import is_missing_table
from tallymq._db.visibility import require_unfiltered
from tallymq._outbox import keeping, kept_rows
from tallymq._outbox.keeping import NOWHERE, History, Keeping
from tallymq._pruning.pruning import Call
from tallymq.exceptions import ConfigurationError
from tallymq.proto import admin_pb2 as pb
from tallymq.proto import messaging_pb2


async def outbox_doubt(call: Call, sender: OwnConnection, topic: str) -> str:
    """Return why the sender's database may still hold a message for the topic, or "" if it holds none."""
    try:
        if await _awaits_resend(call, sender, topic):
            return "rows wait in the sender's table tallymq_sent, to be sent again"
        relayed = await _unless_missing(sender, lambda _: source_tables.tables()) or []
        # A table of the user's own may name its topics in any way, so each of its rows counts.
        tables = dict.fromkeys(relayed, "")
        tables |= {
            MESSAGES: topic,
            "tallymq_rejected": "" if set(relayed) - {MESSAGES} else topic,
            "tallymq_outbox": topic,
        }
        for table, wanted in tables.items():
            if await _unless_missing(sender, partial(_has_row, table, wanted)):
                return f"rows wait in the sender's table {table}"
    except ConfigurationError as error:
        return f"the sender's outbox cannot be read ({error.message})"
    return ""


async def _awaits_resend(call: Call, sender: OwnConnection, topic: str) -> bool:
    """Return whether a group has kept rows of the topic, and has yet to put them back for this cluster and epoch."""
    if not (groups := await sender.run(partial(_groups_with_kept_rows, topic))):
        return False
    reply = await call(messaging_pb2.FindDataEndRequest(), messaging_pb2.FindDataEndReply)
    history = History(reply.cluster, tuple(reply.epochs))
    return any(each.history != history or each.next_history != NOWHERE for each in groups)


def _groups_with_kept_rows(topic: str, dialect: str) -> Generator[Statement, Rows, list[Keeping]]:
    groups = []
    for known in (yield from keeping.find_all(dialect)):
        if (yield from kept_rows.has_topic(known.producer_group, topic)):
            groups.append(known)  # noqa: PERF401 - a comprehension cannot yield
    return groups


async def _unless_missing[Result](sender: OwnConnection, make: Make[Result]) -> Result | None:
    try:
        return await sender.run(make)
    except ConfigurationError as error:
        if error.__cause__ is not None and is_missing_table(error.__cause__):
            return None
        raise


def _has_row(table: str, topic: str, dialect: str) -> Generator[Statement, Rows, bool]:
    name = source_tables.quoted(dialect, table)
    condition = " WHERE topic = ?" if topic else ""
    found = yield Statement(f"SELECT 1 FROM {name}{condition} LIMIT 1", [topic] if topic else [])  # noqa: S608 - quoted
    if not found.rows:
        yield from require_unfiltered(dialect, name)
    return bool(found.rows)


async def pending_pages(call: Call, topic: pb.Topic) -> AsyncIterator[pb.TraceReply]:
    """Yield the topic's messages that are in doubt, delayed or held, with their keys."""
    requests: list[pb.TraceTransactionsRequest | pb.TraceQueueRequest] = [
        *(pb.TraceTransactionsRequest(shard=shard) for shard in sorted(set(topic.queue_shards))),
        *(pb.TraceQueueRequest(queue=queue) for queue in range(len(topic.queue_shards))),
    ]
    for request in requests:
        request.topic = topic.name
        request.pending_only = True
        while True:
            page = await call(request, pb.TraceReply)
            yield page
            if not page.next:
                break
            request.after = page.next
