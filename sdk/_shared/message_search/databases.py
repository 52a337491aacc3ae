"""What the sender's and the receiver's tables say about a message. It only reads.

The order of the reads keeps a message that moves from being missed. A row leaves the source table for the outbox, and
the outbox only once the broker has it. A handler commits before it acknowledges, and a pruner moves its horizon before
it deletes.
"""

# ruff: noqa: S608 - the SQL holds only constants and "?"

import json
import re
from collections.abc import Generator
from contextlib import suppress
from dataclasses import dataclass
from typing import Literal

from google.protobuf.message import DecodeError

from tallymq._db.source_tables import MESSAGES
from tallymq._db.steps import Plain, Rows, Statement, number, text
from tallymq._db.visibility import Unreadable, may_have_rows, require_unfiltered
from tallymq._inbox.sql import pruning
from tallymq._shared.message_search.advice import Step, step
from tallymq._shared.message_search.search import Search
from tallymq.databases import schema
from tallymq.proto import admin_pb2 as pb
from tallymq.proto.headers import INBOX_PRUNED, KEYS_HEADER, inbox_id, outbox_id
from tallymq.proto.messaging_pb2 import Record
from tallymq.proto.sagas import belongs_to_saga, key_prefix

OUTBOX = "tallymq_outbox"
REJECTED = "tallymq_rejected"
MARKERS = "tallymq_txn"
INBOX = "tallymq_inbox"
PAGE = 16
"""Outbox rows per query. Each may have megabytes."""

_CONTAINS = {"sqlite": "INSTR(record, ?)", "mysql": "INSTR(record, ?)", "postgresql": "POSITION(? IN record)"}
_ID = re.compile("[0-9a-f]{32}")


@dataclass(frozen=True)
class Row:
    """The fields of `admin.TracedRow`."""

    table: str
    id: str
    state: Literal["waiting", "rejected", "committed", "applied"]
    topic: str
    group: str | None = None
    error: str | None = None


class Tables:
    """Collects rows for a search. Its steps may be repeated."""

    def __init__(self, search: Search) -> None:
        self._search, self._query = search, search.query
        self.rows: dict[Row, Step | None] = {}
        self.inboxes: dict[tuple[bytes, str], str] = {}
        self._has_unsent = False
        self._unmarked: list[Step] = []

    @property
    def steps(self) -> list[Step]:
        """What would help, each once."""
        if self._has_unsent and not self.rows and not self._search.messages:
            return [_OTHERS_UNSENT]
        return list(dict.fromkeys(filter(None, (*self.rows.values(), *self._unmarked))))

    def read_unsent(self, dialect: str) -> Plain:
        """Find the rows that wait or were rejected. Run it before the search."""
        is_known = False
        for table, read in (
            (MESSAGES, self._messages),
            (REJECTED, self._rejected),
            (OUTBOX, self._outbox),
            ("tallymq_intake", self._other_sources),
        ):
            try:
                if (yield from may_have_rows(dialect, table)):
                    is_known = True
                    yield from read(dialect)
                    if table in (MESSAGES, REJECTED, OUTBOX):
                        self._has_unsent |= bool((yield Statement(f"SELECT 1 FROM {table} LIMIT 1")).rows)
            except Unreadable as error:
                self._search.note(table, error.message)
        if not is_known:
            self._search.note("the sender's database", "It has no outbox that this role can read.")

    def read_markers(self, dialect: str) -> Plain:
        """Find out whether the database has committed the transactions that the broker has not."""
        for each in self._search.messages:
            if identity := each.transaction_id.hex():
                yield from require_unfiltered(dialect, MARKERS)
                sql = f"SELECT 1 FROM {MARKERS} WHERE txn_id = ? AND state = {schema.COMMITTED}"
                if (yield Statement(sql, [identity])).rows:
                    self.rows[Row(MARKERS, identity, "committed", each.topic, each.producer_group)] = _for_marker(each)
                elif each.state == pb.MESSAGE_STATE_IN_DOUBT:
                    self._unmarked.append(step(_NO_MARKER, "transaction show", identity))

    def read_inbox(self, dialect: str) -> Plain:
        """Look up each message for the groups that use this inbox. Run it after the search."""
        yield from require_unfiltered(dialect, INBOX)
        groups = [self._query.group] if self._query.group else (yield from _groups(dialect))
        for message in self._search.messages:
            for each in message.groups:
                if each.group in groups:
                    self.inboxes[message.message_id, each.group] = yield from _in_inbox(dialect, message, each)
                else:
                    reason = (
                        f"This inbox has no rows for group {each.group}. "
                        f"If {each.group} uses this database, pass `--group {each.group}`."
                    )
                    self._search.note(f"group {each.group}", reason, is_stored=False)
        if _ID.fullmatch(identity := self._query.key.lower()):
            # A row may outlive its message.
            for group in set(groups) - {group for _, group in self.inboxes}:
                sql = f"SELECT topic FROM {INBOX} WHERE consumer_group = ? AND message_id = ?"
                for (topic,) in (yield Statement(sql, [group, identity])).rows:
                    self._add(Row(INBOX, identity, "applied", text(topic), group), None)

    def _messages(self, _dialect: str) -> Plain:
        for identity, topic in (yield from self._with_key(MESSAGES, "id, topic")):
            self._add(Row(MESSAGES, str(identity), "waiting", text(topic)), _WAITING)

    def _rejected(self, _dialect: str) -> Plain:
        for row in (yield from self._with_key(REJECTED, "id, topic, source_table, refusal, reason")):
            identity, topic, source, refusal, reason = (text(each) if each is not None else "" for each in row)
            if refusal:
                retry = _retry("--table", source, "--id", identity)
                self._add(Row(REJECTED, identity, "rejected", topic, error=f"{refusal}: {reason}"), retry)
            else:
                self._add(Row(REJECTED, identity, "waiting", topic), _WAITING)

    def _with_key(self, table: str, columns: str) -> Generator[Statement, Rows, list[list[object]]]:
        key, topic = self._query.key, self._query.topic
        binary = "key_bytes" if table == REJECTED else "NULL"
        # The second form is the key of a saga's reply.
        prefix = key_prefix(key)
        where, values = "(message_key = ? OR message_key LIKE ?)", list[object]([key, prefix + "%"])
        if table == REJECTED:
            where, values = f"({where} OR key_bytes = ?)", [*values, key.encode()]
        if topic:
            where, values = f"{where} AND topic = ?", [*values, topic]
        sql = f"SELECT {columns}, message_key, {binary} FROM {table} WHERE {where} ORDER BY id LIMIT ?"
        found = yield Statement(sql, [*values, self._query.limit + 1])
        # MySQL's comparison may ignore case and trailing spaces.
        with_routing_key = [
            row
            for *row, stored, raw in found.rows
            if raw is not None or text(stored) == key or text(stored).startswith(prefix)
        ]
        return with_routing_key + (yield from self._with_search_key(table, columns))

    def _with_search_key(self, table: str, columns: str) -> Generator[Statement, Rows, list[list[object]]]:
        key = self._query.key
        # JSON writers differ in what they escape, so the database gets only the key's longest plain part.
        plain_part = max(re.split(r"[^\w .:-]", key, flags=re.ASCII), key=len)
        where = "id > ? AND headers LIKE ?"
        values: list[object] = [f"%{KEYS_HEADER}%{plain_part}%"]
        if self._query.topic:
            where += " AND topic = ?"
            values.append(self._query.topic)
        sql = f"SELECT {columns}, headers FROM {table} WHERE {where} ORDER BY id LIMIT {schema.IDS_MAX}"
        found: list[list[object]] = []
        after = -1
        while len(found) <= self._query.limit and (page := (yield Statement(sql, [after, *values])).rows):
            found += [row for *row, headers in page if key in _search_keys(text(headers))]
            after = number(page[-1][0])
        return found

    def _outbox(self, dialect: str) -> Plain:
        key, after = self._query.key.encode(), -1
        columns = "row_id, topic, producer_group, refusal, record"
        contains = f"({_CONTAINS[dialect]} > 0 OR {_CONTAINS[dialect]} > 0)"
        sql = f"SELECT {columns} FROM {OUTBOX} WHERE row_id > ? AND {contains} ORDER BY row_id LIMIT {PAGE}"
        reply_key_prefix = key_prefix(self._query.key).encode()
        # With its length in front, as protobuf stores it, "order-1" does not select "order-17".
        encoded = key if _ID.fullmatch(self._query.key) else Record(key=key).SerializeToString()[1:]
        while rows := (yield Statement(sql, [after, encoded, reply_key_prefix])).rows:
            for identity, topic, group, refusal, record in rows:
                after, error = number(identity), None if refusal is None else text(refusal)
                row = Row(OUTBOX, str(after), "rejected" if error else "waiting", text(topic), text(group), error)
                advice = _retry("--group", row.group, "--id", after) if error else _WAITING
                if _matches(row.topic, record, self._query.key) and not self._add(row, advice):
                    return

    def _other_sources(self, _dialect: str) -> Plain:
        for (name,) in (yield Statement("SELECT source_table FROM tallymq_intake")).rows:
            # Keys with a space are notes about a table.
            if text(name) != MESSAGES and " " not in text(name):
                self._search.note(f"table {text(name)}", "Only its relay knows which column holds the key.")

    def _add(self, row: Row, advice: Step | None) -> bool:
        """Keep a row of the wanted topic. Return False at the limit."""
        if self._query.topic in ("", row.topic) and row not in self.rows:
            if len(self.rows) >= self._query.limit:
                self._search.note("further rows", f"The search stopped at {self._query.limit}.")
                return False
            self.rows[row] = advice
        return True


_WAITING = step("A row waits, or was only just sent. Check that its relay runs.", "relay status DATABASE_URL")
_OTHERS_UNSENT = step("Other rows wait or were rejected. It may be among them.", "relay status DATABASE_URL")
_NO_MARKER = (
    "The sender's database has not committed it: there is no marker. (A producer with @check or pg_xact_status may "
    "commit without one.)"
)


def _retry(*options: object) -> Step:
    return step("Fix the cause, then send the row again.", "relay retry DATABASE_URL", *options)


def _for_marker(message: pb.TracedMessage) -> Step:
    identity = message.transaction_id.hex()
    if message.state == pb.MESSAGE_STATE_ROLLED_BACK:
        return step("The sender has committed it, although the broker rolled it back.", "transaction show", identity)
    reason = "The sender has committed it. If no producer will return, commit it by hand."
    return step(reason, "transaction commit", identity, "--reason", "its marker exists")


def _search_keys(headers: str) -> list[object]:
    """Return the search keys in a source row's headers, which may be anything."""
    with suppress(ValueError, RecursionError):
        match json.loads(headers):
            case dict(parsed) if isinstance(parsed.get(KEYS_HEADER), list):
                return list(parsed[KEYS_HEADER])
    return []


def _matches(topic: str, stored: object, key: str) -> bool:
    try:
        record = Record.FromString(bytes(stored) if isinstance(stored, bytes | bytearray | memoryview) else b"")
    except DecodeError:
        return False
    has_key = record.key == key.encode() or key in (*record.keys, outbox_id(topic, record))
    return has_key or belongs_to_saga(topic, record, key)


def _groups(dialect: str) -> Generator[Statement, Rows, list[str]]:
    """Return the groups that have inbox rows, or had some before they were pruned."""
    found = yield from pruning.groups()
    # A missing grant is reported when a horizon is needed.
    with suppress(Unreadable):
        if (yield from may_have_rows(dialect, "tallymq_pruned")):
            pruned = yield Statement("SELECT DISTINCT consumer_group FROM tallymq_pruned")
            found += [text(group) for (group,) in pruned.rows]
    return found


def _in_inbox(dialect: str, message: pb.TracedMessage, delivery: pb.TracedDelivery) -> Generator[Statement, Rows, str]:
    ids = [each.hex() for each in (message.message_id, message.outbox_id) if each]
    for epoch in dict.fromkeys((delivery.replay_epoch, 0)):
        if (yield Statement(*schema.select_inbox(delivery.group, [inbox_id(each, epoch) for each in ids]))).rows:
            return "applied" if epoch == delivery.replay_epoch else "applied_before_replay"
    is_first_death = delivery.state == pb.DELIVERY_STATE_DEAD and not delivery.redriven
    if is_first_death and not delivery.error.startswith((INBOX_PRUNED, "lease ended")):
        # Its consumer checked the horizon, and pruning keeps the rows of dead letters.
        return "missing"
    horizons = yield from pruning.horizons(dialect, delivery.group, message.topic)
    # A redrive may have changed its queue, and hides when it first became visible.
    horizon_ms = max(horizons.values(), default=0) if delivery.redriven else horizons.get(message.queue, 0)
    return "pruned" if (0 if message.redriven else message.time_ms) < horizon_ms else "missing"
