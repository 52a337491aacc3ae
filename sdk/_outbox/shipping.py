"""Ships outbox rows with one publish for each topic and shard.

For each source and topic, a shard remembers the fencing token and the rows of the last shipment, and rejects a shipment
with a lower token. The invariant is that the lease stays locked for as long as a row that is still in the outbox may
have been published.

A shipper that inherits a locked lease therefore takes over the topics of all waiting rows. It sends its higher token to
their shards (FenceSource), which then reject the previous shipper and reply with the rows that they remember. The new
shipper deletes those rows instead of sending them again. A shipper that does not know the outcome of its own shipment
leaves the lease locked, and so recovers in the same way.

A takeover needs the leader of shard 0 and the grant for the topic, without which the topic's rows wait. A shard knows a
row by its id and a hash, because a database may use an id again after a failover.
"""

import asyncio
import contextlib
import logging
import random
from collections.abc import Collection, Generator, Mapping, Sequence
from typing import NamedTuple

from tallymq._base.records import queue_of_key
from tallymq._db.steps import Plain, Rows, Statement
from tallymq._outbox import leases, lost_commits, reading
from tallymq._outbox.leases import Published, Round
from tallymq._outbox.rows import Row, names_of
from tallymq._produce.batcher import Item, cut_frames
from tallymq._produce.engine import Engine
from tallymq._transport.channel import MESSAGING
from tallymq.exceptions import TallyError, UnknownTopic
from tallymq.proto import frames_pb2, messaging_pb2
from tallymq.proto.refusals import Error

log = logging.getLogger("tallymq")

SUPERSEDED = frozenset((Error.SHIPMENT_FENCED, Error.SHIPMENT_TOO_LARGE))
"""Errors that mean that another shipper has used a higher fencing token, or the same token. The first also
means that the cluster is in another epoch than the shipment names.
"""
LEAP = 1 << 20
"""If a shard knows a higher token than the database, the next token exceeds the shard's by this much. The shipper of a
copy of the database may still be raising the shard's token.
"""
COMPARE_S = 2.0
"""The timeout for comparing tokens. It needs the leader of shard 0, without which rows are shipped all the same."""


class Failure(NamedTuple):
    """Rows that were not shipped, or whose outcome is unknown."""

    rows: Sequence[Row]
    error: TallyError


class Tenure:
    """One shipper's shipments, from its acquisition of the lease to the release. `round` is its latest round."""

    def __init__(self, engine: Engine, acquired: Round, skipped: frozenset[str]) -> None:
        self._engine = engine
        self._in_doubt = 0
        """The number of frames whose outcome is unknown."""
        self.round = acquired
        self.skipped = skipped
        """The topics that the acquisition left out. Only another acquisition finds their unconfirmed half messages."""
        self._published = Published()
        self._has_blocked_rows = False
        self._first_token = acquired.token
        self._compared: set[str] = set()
        """The topics whose shards may know this tenure's tokens, so that comparing would tell nothing."""

    @property
    def must_end(self) -> bool:
        """Whether a further shipment could repeat rows."""
        return self._in_doubt > 0

    @property
    def has_work(self) -> bool:
        """Whether another round must follow."""
        return bool(self.round.rows or self._published.fenced)

    def advance(
        self, dialect: str, skipped: Collection[str], holding: Collection[str], is_woken: bool
    ) -> Generator[Statement, Rows, bool]:
        """Run the next round, unless it would have nothing to do. Return False if the shipper was superseded."""
        group, is_poll = self.round.group, not (is_woken or self.has_work)
        if is_poll and not (yield from reading.has_waiting(group)):
            return True
        if is_poll and self._has_blocked_rows and not (yield from reading.oldest(dialect, group, skipped, holding)):
            return True
        if (found := (yield from leases.advance(dialect, self.round, self._published, skipped, holding))) is None:
            return False
        self.round, self._published = found, Published()
        self._has_blocked_rows |= is_poll and not found.rows
        return True

    def release(self, dialect: str) -> Plain:
        """Delete the published rows and release the lease."""
        return leases.release(dialect, self.round, self._published, has_doubt=self.must_end)

    async def fence(self, topic: str, timeout_s: float) -> None:
        """Take a topic over: give its shards this round's fencing token, and learn which rows they already have.

        The topic's rows can be shipped after the next round, which deletes those rows. Raises TallyError.
        """
        await self.compare_tokens(topic)
        reply = await self._raise_token(topic, self.round.source, self.round.token, timeout_s)
        self._learn(reply, is_ahead=reply.token > self.round.token)
        self._published.fenced.add(topic)

    def _learn(self, reply: messaging_pb2.FenceSourceReply, *, is_ahead: bool) -> None:
        self._published.names += reply.rows
        self._published.time_ms = self._engine.routes.clock.deadline_ms(0)
        if is_ahead:
            self._published.token_min = max(self._published.token_min, reply.token + LEAP)

    async def _raise_token(
        self, topic: str, source: bytes, token: int, timeout_s: float
    ) -> messaging_pb2.FenceSourceReply:
        request = messaging_pb2.FenceSourceRequest(topic=topic, source=source, token=token)
        reply = messaging_pb2.FenceSourceReply()
        with contextlib.suppress(UnknownTopic):
            reply = await self._engine.cluster.call(
                MESSAGING + "FenceSource", request, type(reply), timeout_s, waits=False
            )
        return reply

    def topics_to_compare(self, rows: Sequence[Row]) -> list[str]:
        """Return the topics of a shipment that need `compare_tokens` first: its rows may have come with a backup."""
        if self._first_token == 1:
            return []
        oldest = {row.outgoing.topic: row for row in reversed(rows) if row.outgoing.topic not in self._compared}
        has_moved = self.round.source != self.round.found_source
        due = [topic for topic, row in oldest.items() if has_moved or lost_commits.is_old(row.outgoing)]
        self._compared |= oldest.keys() - due
        return due

    async def compare_tokens(self, topic: str) -> None:
        """Find out whether the database has lost commits: see `lost_commits`. The next round records that."""
        is_useful = topic not in self._compared and self._first_token > 1
        self._compared.add(topic)
        if not is_useful:
            return
        source = self.round.found_source
        with contextlib.suppress(TallyError):
            # The token from before the acquisition fences nobody.
            reply = await self._raise_token(topic, source, self._first_token - 1, COMPARE_S)
            if reply.token >= self._first_token:
                log.warning("The outbox's database has lost commits, so rows of topic %s may be sent again", topic)
                self._learn(reply, is_ahead=True)
            elif source != self.round.source:
                # A backup from before the restart has the former id, and must find a token there that it lacks.
                await self._raise_token(topic, source, self._first_token, COMPARE_S)

    async def ship(self, rows: Sequence[Row], routes: Mapping[str, Sequence[int]], deadline: float) -> list[Failure]:
        """Publish rows of the latest round.

        `routes` must have been fetched before that round. A successor's takeover of a topic then reaches every shard
        that these frames can reach.
        """
        parts: dict[tuple[str, int], list[tuple[Row, int]]] = {}
        keyless: dict[str, int] = {}
        for topic in {row.outgoing.topic for row in rows}:
            any_queue = random.randrange(len(routes[topic]))  # noqa: S311 - spreads load
            keyless[topic] = self._engine.routes.favoured_queue(topic, any_queue, routes[topic])
        for row in rows:
            shards, key = routes[row.outgoing.topic], row.outgoing.key
            queue = queue_of_key(key, len(shards)) if key else keyless[row.outgoing.topic]
            parts.setdefault((row.outgoing.topic, shards[queue]), []).append((row, queue))
        sends = [self._send(shard, part, len(routes[topic]), deadline) for (topic, shard), part in parts.items()]
        failures = [await sends[0]] if len(sends) == 1 else await asyncio.gather(*sends)
        return [each for each in failures if each is not None]

    async def _send(self, shard: int, part: Sequence[tuple[Row, int]], queues: int, deadline: float) -> Failure | None:
        """Send the frames of one topic and shard in order, up to the first that fails."""
        items: dict[Item, Row] = {}
        unsent = self._engine.loop.create_future()
        copies_until_ms = self.round.copies_until_ms
        for row, queue in part:
            item = Item(unsent, deadline)
            item.outgoing = lost_commits.marked(row.outgoing, copies_until_ms) if copies_until_ms else row.outgoing
            item.queue = queue
            item.queue_count = queues
            items[item] = row
        for frame in cut_frames(list(items)):
            rows = [items[item] for item in frame]
            shipment = frames_pb2.Shipment(source=self.round.source, token=self.round.token, rows=names_of(rows))
            if self.round.keeping is not None:
                shipment.epoch = self.round.keeping.history.epoch
            self._in_doubt += 1
            try:
                await self._engine.ship(shard, frame, shipment)
            except TallyError as error:
                if error.definite and error.name not in SUPERSEDED:
                    self._in_doubt -= 1
                return Failure(rows, error)
            self._in_doubt -= 1
            self._published.numbers += [row.number for row in rows]
            self._published.time_ms = self._engine.routes.clock.deadline_ms(0)
        return None
