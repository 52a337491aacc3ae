"""Fan-out: a server reads each topic once, by broadcast reads, for all its subscribers.

A *scan* moves through a topic and offers each message to the readers whose filters match. Normally one scan waits at
the topic's end. Readers that are behind, after a reconnect or because their client was slow, share further scans, which
merge with the first when they catch up. A reader that gets no message costs no work: its position is that of its scan.
"""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from itertools import zip_longest
from typing import Protocol

from tallymq.proto.broker_logic.broadcast import Page, Position, ReadOptions, position_of
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused, from_exception
from tallymq.service.core.shares.time_slices import SharedTimeSlice
from tallymq.service.core.tasks import Tasks
from tallymq.service.features.mqtt.calls import RETRY_S
from tallymq.service.features.mqtt.catalog import Catalog
from tallymq.service.features.mqtt.model import Place, Stored, Subscription
from tallymq.service.features.mqtt.names import FilterTree

SCANS_MAX = 8
"""Per topic. Further readers that are behind wait, and then share one."""
PAGE_RECORDS_MAX, PAGE_BYTES_MAX = 512, 512 << 10
WAIT_MS = 5_000
GONE = (Error.UNKNOWN_TOPIC, Error.TOPIC_DELETING)
"""Errors after which the hub moves the subscribers to another topic."""


class Subscriber(Protocol):
    """The subscriptions of one session."""

    @property
    def principal(self) -> Principal:
        """As whom its topics are read."""

    def offer(self, stored: Stored, matching: list[Subscription]) -> None:
        """Take a message. A subscriber that can take no more removes its readers from their feeds."""

    def fail(self, reason: Refused) -> None:
        """End the connection."""


@dataclass(eq=False, slots=True)
class Reader:
    """A subscriber's position on one topic. Change its `subscriptions` only while it is in no feed."""

    subscriber: Subscriber
    topic: str
    start: Position
    subscriptions: list[Subscription]
    scan: _Scan | None = None
    followers: list[Reader] = field(default_factory=list)
    """Readers of other topics that are added once this one has reached the end of its topic."""

    @property
    def position(self) -> Position:
        """The offsets that it has yet to be offered."""
        return _combined(max, [self.start, self.scan.position] if self.scan else [self.start])


@dataclass(eq=False)
class _Scan:
    position: Position
    is_at_end: bool = False
    readers: dict[Reader, None] = field(default_factory=dict)
    tree: FilterTree[tuple[Reader, Subscription]] = field(default_factory=FilterTree)

    def add(self, reader: Reader) -> None:
        reader.scan, self.readers[reader] = self, None
        for each in reader.subscriptions:
            self.tree.add(each.options.filter, (reader, each))

    def remove(self, reader: Reader) -> None:
        reader.start, reader.scan = reader.position, None
        del self.readers[reader]
        for each in reader.subscriptions:
            self.tree.remove(each.options.filter, (reader, each))

    def fail(self, reason: Refused) -> None:
        for reader in list(self.readers):
            reader.subscriber.fail(reason)

    def offer(self, stored: Stored) -> None:
        place, offsets = stored.place, self.position.offsets
        offsets += [0] * (place.queue + 1 - len(offsets))
        offsets[place.queue] = place.offset + 1
        matching: dict[Reader, list[Subscription]] = {}
        for reader, each in self.tree.match(stored.message.name):
            if _includes(reader.start, place) and _includes(each.starts[place.topic], place):
                matching.setdefault(reader, []).append(each)
        for reader, subscriptions in matching.items():
            reader.subscriber.offer(stored, subscriptions)


@dataclass
class _Feed:
    topic: str
    topic_id: int
    epoch: int
    scans: list[_Scan] = field(default_factory=list)
    waiting: dict[Reader, None] = field(default_factory=dict)

    def scan_for(self, position: Position, other_than: _Scan | None = None) -> _Scan | None:
        """Return a scan at the topic's end that has not passed a position."""
        for scan in self.scans:
            pairs = zip_longest(scan.position.offsets, position.offsets, fillvalue=0)
            if scan is not other_than and scan.is_at_end and all(passed <= wanted for passed, wanted in pairs):
                return scan
        return None


class Feeds:
    """The scans of one server."""

    def __init__(self, core: Core, catalog: Catalog, tasks: Tasks) -> None:
        self._core = core
        self._catalog = catalog
        self._tasks = tasks
        self._slice = SharedTimeSlice()
        self._feeds: dict[tuple[int, int], _Feed] = {}
        """By topic ID and epoch: offsets are comparable only within those."""

    def add(self, reader: Reader) -> None:
        """Offer an authorized reader the messages from its position on."""
        key = reader.start.topic_id, reader.start.epoch
        feed = self._feeds.setdefault(key, _Feed(reader.topic, *key))
        if scan := feed.scan_for(reader.start):
            scan.add(reader)
            self._add_followers(reader)
        else:
            feed.waiting[reader] = None
            self._start_scan(feed)

    def remove(self, reader: Reader) -> None:
        """Offer a reader nothing more. It keeps its position."""
        reader.followers.clear()
        if reader.scan is not None:
            reader.scan.remove(reader)
        elif feed := self._feeds.get((reader.start.topic_id, reader.start.epoch)):
            feed.waiting.pop(reader, None)

    def _add_followers(self, reader: Reader) -> None:
        while reader.followers:
            self.add(reader.followers.pop())

    def _start_scan(self, feed: _Feed) -> None:
        if feed.waiting and len(feed.scans) < SCANS_MAX:
            scan = _Scan(_combined(min, [reader.start for reader in feed.waiting]))
            for reader in feed.waiting:
                scan.add(reader)
            feed.waiting.clear()
            feed.scans.append(scan)
            self._tasks.start(self._run(feed, scan))

    async def _run(self, feed: _Feed, scan: _Scan) -> None:
        try:
            while scan.readers and not self._core.draining.begun.is_set():
                await self._step(feed, scan)
        except Exception as error:
            scan.fail(from_exception(error))
            raise
        finally:
            feed.scans.remove(scan)
        self._start_scan(feed)
        if not feed.scans:
            del self._feeds[feed.topic_id, feed.epoch]

    async def _step(self, feed: _Feed, scan: _Scan) -> None:
        page = await self._read(feed, scan)
        after = None if page is None else position_of(page.cursor, self._core.cluster_name, feed.topic)
        if page is None or after is None or after.topic_id != feed.topic_id:
            await asyncio.sleep(RETRY_S)
            return
        if after.epoch != feed.epoch:
            scan.fail(Refused(Error.METADATA_BEHIND, "the cluster was recovered or restored"))
            return
        for delivered in page.deliveries:
            for stored in self._catalog.stored_in(delivered, feed.topic_id):
                scan.offer(stored)
                await self._slice.pause()
        was_at_end = scan.is_at_end
        scan.position, scan.is_at_end = after, not page.more
        if other := feed.scan_for(after, other_than=scan):
            for reader in list(scan.readers):
                scan.remove(reader)
                other.add(reader)
                self._add_followers(reader)
        elif scan.is_at_end and not was_at_end:
            for reader in scan.readers:
                self._add_followers(reader)

    async def _read(self, feed: _Feed, scan: _Scan) -> Page | None:
        """Read on behalf of any reader. The hub authorizes all of them again whenever grants change."""
        reader = next(iter(scan.readers))
        options = ReadOptions(
            feed.topic,
            scan.position.cursor(self._core.cluster_name, feed.topic),
            records_max=PAGE_RECORDS_MAX,
            record_bytes_max=PAGE_BYTES_MAX,
            wait_ms=WAIT_MS if scan.is_at_end else 0,
            may_skip=not self._covers_topic(scan, feed.topic),
        )
        try:
            return await self._core.broadcasts.read(reader.subscriber.principal, options)
        except Refused as refused:
            if not refused.row.retryable and refused.name not in GONE and reader.scan is scan:
                reader.subscriber.fail(refused)
            return None

    def _covers_topic(self, scan: _Scan, topic: str) -> bool:
        """Return whether one subscription takes every message of a topic from the scan's position on."""
        level = topic.rpartition("/")[2]
        # Every name begins with the topic's level, except in the catch-all.
        return level != self._catalog.catch_all and any(
            each.options.filter.endswith("#") and _has_reached(scan.position, reader.start, each.starts[topic])
            for reader, each in scan.tree.match(level)
        )


def _has_reached(position: Position, *starts: Position) -> bool:
    return _combined(max, [position, *starts]).offsets == position.offsets


def earliest(positions: list[Position]) -> Position:
    """Return the lowest offset of each queue."""
    return _combined(min, positions)


def _combined(choose: Callable[[Iterable[int]], int], positions: list[Position]) -> Position:
    by_queue = zip_longest(*[each.offsets for each in positions], fillvalue=0)
    return Position(positions[0].topic_id, list(map(choose, by_queue)), epoch=positions[0].epoch)


def _includes(start: Position, place: Place) -> bool:
    return place.queue >= len(start.offsets) or place.offset >= start.offsets[place.queue]
