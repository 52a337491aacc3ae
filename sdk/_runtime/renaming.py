"""Keeps a renamed service from repeating or skipping the messages of a topic.

A consumer's group defaults to the service's name. Under a new name the group would start at the beginning of the topic,
and the inbox rows of the old group would not apply to it. A group that starts at the latest message would skip the old
group's backlog instead.

The check must end before the consumer subscribes. That gives the group a position, and the broker never calls it new
again.

The inbox has no index by topic and may be huge, so every query is a bounded read of its primary key, (consumer_group,
message_id). The check skips from group to group, and reads the first rows of each. That settles a small group. For a
larger one, it asks the broker whether that group has read the topic. The client may have no grant to ask, so it then
looks up the ids of the topic's first messages, and asks whether the group has pruned rows of the topic.
"""

import asyncio
import logging
from collections.abc import Collection, Generator, Sequence
from concurrent.futures import Executor
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from tallymq._consume.broadcast import READ, first_read
from tallymq._consume.received import message_of
from tallymq._consume.spec import ConsumerSpec
from tallymq._db.background_sql import BackgroundSql, Make
from tallymq._db.sources import Source
from tallymq._db.steps import Rows, Statement, text
from tallymq._db.tables import misconfiguration
from tallymq._db.visibility import Unreadable
from tallymq._inbox import start_rows
from tallymq._inbox.sql.pruning import horizons_for_consumer
from tallymq._transport.access import ClusterAccess
from tallymq._transport.channel import ADMIN
from tallymq.databases import schema
from tallymq.exceptions import ConfigurationError, TallyError, Unavailable
from tallymq.proto import admin_pb2 as pb
from tallymq.proto import messaging_pb2

log = logging.getLogger("tallymq")

ASK_S_MAX = 2.0
ROWS_MAX = 1_000
"""The most inbox rows that are read of one group."""

_NEXT_GROUP = "SELECT consumer_group FROM tallymq_inbox WHERE consumer_group > ? ORDER BY consumer_group LIMIT 1"
_FIRST_TOPICS = "SELECT topic, message_id FROM tallymq_inbox WHERE consumer_group = ? ORDER BY message_id LIMIT ?"


class CheckPostponed(Unavailable):
    """An outage hides whether a service was renamed, or has lost its group, so its consumer must start later."""

    def __init__(
        self, spec: ConsumerSpec, absent: str, hint: str = "A consumer with its own group= needs no such check."
    ) -> None:
        super().__init__(
            f"The consumer of {spec.topic!r} waits for the {absent}, to check that group {spec.group!r} would "
            "neither repeat nor skip messages.",
            hint=hint,
        )


class _Started(NamedTuple):
    """The broker's answer about one group."""

    topics: set[str]
    """The topics that the group has begun to read."""
    is_complete: bool
    """False if an outage hides some of them."""


class RenameCheck:
    """Checks the consumers of one attempt to start. They share the broker's answer, since they share a default."""

    def __init__(self, cluster: ClusterAccess, executor: Executor) -> None:
        self._cluster = cluster
        self._executor = executor
        self._started: dict[str, _Started] = {}
        """The broker's answers, by group."""

    async def require_same_name(
        self, spec: ConsumerSpec, own: Collection[str], timeout_s: float, *, has_database: bool
    ) -> None:
        """Raise ConfigurationError if a default group is new to a topic that the inbox knows under another group.

        `own` are the groups in which this program consumes the topic. Raises CheckPostponed, and TallyError if the
        topic cannot be read.
        """
        source = spec.inbox_engine() if spec.has_default_group else None
        if source is None:
            return
        started = await self._ask_broker(spec.group, timeout_s / 2)
        if spec.topic in started.topics:
            return
        if not has_database:
            raise CheckPostponed(spec, "database")
        other = await self._other_group(source, spec, own, timeout_s / 2)
        if not other:
            return
        if not started.is_complete:
            # The group may have run before, and all its rows may have been pruned.
            raise CheckPostponed(spec, "broker")
        raise ConfigurationError(
            f"This database has applied messages of {spec.topic!r} as group {other!r}. The service's group "
            f"{spec.group!r} is new to the topic and would repeat or skip some, so its consumer was not started.",
            hint=f'Give the consumer group="{other}" to continue, or group="{spec.group}" if it does other work. '
            "After a rename, keep the client's own old group= too: see rule 6 in docs/rules.md.",
        )

    async def _ask_broker(self, group: str, timeout_s: float) -> _Started:
        if group not in self._started:
            request = pb.GetGroupRequest(name=group)
            try:
                reply = await self._cluster.call(
                    ADMIN + "GetGroup", request, pb.GetGroupReply, min(ASK_S_MAX, timeout_s)
                )
            except TallyError as error:
                # A final refusal says that the group is unknown, or that this client has no grant for it.
                self._started[group] = _Started(set(), is_complete=error.definite and not error.retryable)
            else:
                topics = {each.topic for each in reply.group.queues if not each.unstarted}
                self._started[group] = _Started(topics, is_complete=not reply.missing_shards)
        return self._started[group]

    async def _other_group(self, source: Source, spec: ConsumerSpec, own: Collection[str], timeout_s: float) -> str:
        """Return a group that has applied messages of the topic, or "" if none has or the consumer's own group has."""
        found = await self._query(source, spec, lambda _dialect: _read_first_rows(spec, own), timeout_s)
        answers = {
            group: await self._ask_broker(group, timeout_s / 2)
            for group, has_applied in found.items()
            if has_applied is None
        }
        found |= {group: True for group, answer in answers.items() if spec.topic in answer.topics}
        if large := [group for group, has_applied in found.items() if has_applied is None]:
            ids = await self._first_ids(spec, timeout_s / 2)
            found |= await self._query(source, spec, partial(_look_up, spec.topic, large, ids), timeout_s / 2)
        if found.get(spec.group):
            return ""
        other = next((group for group, has_applied in found.items() if has_applied), "")
        if not other and not all(answer.is_complete for group, answer in answers.items() if group != spec.group):
            raise CheckPostponed(spec, "broker")
        return other

    async def _first_ids(self, spec: ConsumerSpec, timeout_s: float) -> list[str]:
        """Return the ids of the first messages that a new group would get. The read gives the group no position."""
        request = first_read(spec)
        # A group that starts at the latest message would get none, so take the oldest ones.
        request.start_at_earliest = spec.from_start or not spec.start_at_ms
        request.records_max = schema.IDS_MAX
        reply = await self._cluster.call(READ, request, messaging_pb2.ReadReply, timeout_s)
        return [
            message_of(delivery, number, record).id
            for delivery in reply.deliveries
            for number, record in enumerate(delivery.records.records)
        ]

    async def _query[Result](self, source: Source, spec: ConsumerSpec, make: Make[Result], timeout_s: float) -> Result:
        try:
            async with asyncio.timeout(timeout_s):
                return await BackgroundSql(source, self._executor).run(make)
        except ConfigurationError:
            raise
        except Exception as error:
            if wrong := misconfiguration(error, "tallymq_inbox"):
                raise wrong from error
            log.warning("The inbox cannot be read now: %s: %s", type(error).__name__, error)
            raise CheckPostponed(spec, "database") from error


def _read_first_rows(spec: ConsumerSpec, own: Collection[str]) -> Generator[Statement, Rows, dict[str, bool | None]]:
    """Return whether each group has rows of the topic. None says that the group is too large to tell."""
    groups = []
    # The empty name, which the walk skips, has only the pruner's notices.
    group = ""
    while following := (yield Statement(_NEXT_GROUP, [group])).rows:
        group = text(following[0][0])
        if group not in own:
            groups.append(group)
    found: dict[str, bool | None] = {}
    for group in groups:
        found[group] = yield from _has_topic(group, spec.topic)
    # The consumer's own rows matter only to clear a suspicion.
    if any(has_applied is not False for has_applied in found.values()):
        found[spec.group] = yield from _has_topic(spec.group, spec.topic)
    return found


def _has_topic(group: str, topic: str) -> Generator[Statement, Rows, bool | None]:
    rows = (yield Statement(_FIRST_TOPICS, [group, ROWS_MAX])).rows
    not_a_message = start_rows.prefix(topic)
    if any(text(name) == topic and not text(row_id).startswith(not_a_message) for name, row_id in rows):
        return True
    return False if len(rows) < ROWS_MAX else None


def _look_up(
    topic: str, groups: Sequence[str], ids: Sequence[str], dialect: str
) -> Generator[Statement, Rows, dict[str, bool]]:
    """Return whether each group has applied one of these messages, or has pruned its rows of the topic."""
    found = dict.fromkeys(groups, False)
    for group in groups:
        if ids and (yield Statement(*schema.select_inbox(group, ids))).rows:
            found[group] = True
            continue
        # Pruning is optional, and so is the right to read its table.
        with suppress(Unreadable):
            found[group] = bool((yield from horizons_for_consumer(dialect, group, topic)))
    return found
