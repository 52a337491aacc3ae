"""Searches all shards' transactions and then all queues, which is the order in which a message passes them.

A search keeps the newest messages, up to its limit. It also keeps the oldest unfinished ones, up to that limit of each
`_Kind`, so that neither a backlog nor dead letters can hide the message that fails.
"""

import math
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal, NamedTuple

from tallymq._base.formats import time_text
from tallymq._shared.message_search.read_ahead import ReadAhead
from tallymq.proto import admin_pb2 as pb
from tallymq.proto.refusals import Error

LIMIT_MAX = 1_000
TIME_MS_MAX = 1 << 52
"""The latest time that a request may name."""
TOPICS_PAGE = 1_000
NAMES_SHOWN_MAX = 8
PASSED_MAX = 2_000
"""How many matches of one queue a search passes over, beyond its limit, to find the unfinished or the newest."""
DEAD_LETTERS_CHECKED_MAX = 20
"""For how many dead letters a search asks whether they are overtaken. For the others that stays unknown."""

_UNFINISHED = (
    pb.DELIVERY_STATE_WAITING,
    pb.DELIVERY_STATE_IN_FLIGHT,
    pb.DELIVERY_STATE_RETRYING,
    pb.DELIVERY_STATE_DEAD,
)
_PENDING = (pb.MESSAGE_STATE_IN_DOUBT, pb.MESSAGE_STATE_DELAYED, pb.MESSAGE_STATE_HELD)
_OF_ONE_TOPIC = (Error.PERMISSION_DENIED, Error.UNKNOWN_TOPIC, Error.TOPIC_DELETING, Error.TOPIC_NOT_READY)
Overtaken = Literal["yes", "no", "unknown"]
_OVERTAKEN: dict[int, Overtaken] = {pb.OVERTAKEN_YES: "yes", pb.OVERTAKEN_NO: "no"}
_Kind = Literal["begun", "dead", "waiting", "finished"]
_Request = pb.TraceTransactionsRequest | pb.TraceQueueRequest


class Position(NamedTuple):
    """Orders messages from the oldest to the newest. The messages of one batch have the same time."""

    time_ms: int
    queue: int = 0
    offset: int = 0
    message_id: bytes = b""


END = Position(TIME_MS_MAX + 1)
"""After every message."""


@dataclass(frozen=True)
class Query:
    """What to look for. `progress` gets the shards and queues that are done, their total, and the messages read."""

    key: str
    topic: str = ""
    group: str = ""
    since_ms: int = 0
    until_ms: int = 0
    limit: int = 20
    pending_only: bool = False
    duration_s_max: float = math.inf
    progress: Callable[[int, int, int], object] | None = None
    before: Position | None = None
    """For a caller that has pages: `END` for the first, and then `Search.older`."""
    is_leaderless: Callable[[int], bool] = lambda _: False
    """For a caller that knows which shards would not answer."""


class Search:
    """One search. `call` takes a request and its reply's type, and raises `failure`, which has a name and a message."""

    def __init__(self, call: Callable[[Any, Any], Awaitable[Any]], failure: type[Any], query: Query) -> None:
        self._call, self._failure, self.query = call, failure, query
        self._until_s = time.monotonic() + query.duration_s_max
        self._found: dict[tuple[str, bytes], pb.TracedMessage] = {}
        self._before = query.before or END
        self._purged_ms: dict[str, int] = {}
        self._gaps: dict[str, dict[str, None]] = {}
        """The places that were not checked, by reason."""
        self._failed_shards: dict[int, str] = {}
        self._overtaken: dict[tuple[str, bytes, str], Overtaken] = {}
        self._read_ahead = ReadAhead(())
        self._topic_of_id = ""
        """Set once the key has turned out to be a message's id."""
        self._done = self._total = self.scanned = self.topics = 0
        self.is_complete, self.is_truncated = True, False

    @property
    def messages(self) -> list[pb.TracedMessage]:
        """What was found, oldest first."""
        return sorted(self._found.values(), key=position_of)

    @property
    def older(self) -> Position | None:
        """Where the next page begins, if there is one. The messages before it were kept only as unfinished."""
        return position_of(self.messages[-self.query.limit :][0]) if self.is_truncated and self._found else None

    @property
    def unchecked(self) -> list[str]:
        """A sentence for each thing that could not be checked."""
        return [f"{_listed(list(places))}: {reason}" for reason, places in self._gaps.items()]

    def overtaken(self, message: pb.TracedMessage, delivery: pb.TracedDelivery) -> Overtaken | None:
        """Return whether a later message of its key has overtaken a dead letter. None for any other state."""
        if delivery.state != pb.DELIVERY_STATE_DEAD:
            return None
        return (
            self._overtaken.get((message.topic, message.message_id, delivery.group), "unknown") if message.key else "no"
        )

    def note(self, place: str, reason: str, *, is_stored: bool = True) -> None:
        """Record that a place was not checked. What is no longer stored leaves the search complete."""
        self._gaps.setdefault(reason, {})[place] = None
        self.is_complete &= not is_stored

    async def run(self) -> None:
        """Search. Raises only if the topics cannot be listed, or a named topic or group cannot be read."""
        topics = await self._topics()
        if self.query.group:
            await self._call(pb.GetGroupRequest(name=self.query.group), pb.GetGroupReply)
        shards = sorted({shard for topic in topics for shard in topic.queue_shards})
        self._total = len(shards) + sum(len(topic.queue_shards) for topic in topics)
        for shard in shards:
            if not self._topic_of_id:
                request = pb.TraceTransactionsRequest(shard=shard, topic=self.query.topic)
                await self._scan(request, shard, f"transactions of shard {shard}")
            self._advance(1)
        self._read_ahead = ReadAhead(topics)
        for topic in topics:
            if self._topic_of_id in ("", topic.name):
                await self._search_topic(topic)
            else:
                self._advance(len(topic.queue_shards))
        self._prune(is_final=True)
        self._note_omissions()
        dead = [
            (message, each)
            for message in self.messages
            for each in message.groups
            if self.overtaken(message, each) == "unknown"
        ]
        for message, delivery in dead[-DEAD_LETTERS_CHECKED_MAX:]:
            await self._check_overtaken(message, delivery.group)

    def _note_omissions(self) -> None:
        for place, time_ms in self._purged_ms.items():
            self.note(place, f"Messages were purged, most recently at {time_text(time_ms)}.", is_stored=False)
        if self.is_truncated and self.query.before is None:
            self.note("further matches", f"Only the newest {self.query.limit} are shown, and unfinished messages.")
        for each in self.messages:
            if each.redriven or each.state == pb.MESSAGE_STATE_EXPIRED:
                reason = "Its first offset is removed or outside the period, so other groups are not shown."
                self.note(f"message {each.message_id.hex()}", reason, is_stored=False)
        if not self._found and not self.query.pending_only:
            self.note("message bodies", "Only whole keys, search keys and ids are searched.", is_stored=False)
            reason = "A rollback is forgotten after an hour. A cancelled message is found only by its id, for a day."
            self.note("discarded messages", reason, is_stored=False)

    async def _check_overtaken(self, message: pb.TracedMessage, group: str) -> None:
        """Ask for a dead letter's verdict. It stays unknown if the call fails or the search runs out of time."""
        request = pb.BrowseDeadLettersRequest(group=group, topic=message.topic, message_id=message.message_id, limit=1)
        while time.monotonic() <= self._until_s:
            try:
                reply: pb.BrowseDeadLettersReply = await self._call(request, pb.BrowseDeadLettersReply)
            except self._failure:
                return
            for letter in reply.dead_letters:
                self._overtaken[message.topic, message.message_id, group] = _OVERTAKEN.get(letter.overtaken, "unknown")
            if reply.dead_letters or not reply.next:
                return
            request.after = reply.next

    async def _topics(self) -> list[pb.Topic]:
        if self.query.topic:
            return [(await self._call(pb.GetTopicRequest(name=self.query.topic), pb.GetTopicReply)).topic]
        found: list[pb.Topic] = []
        while True:
            request = pb.ListTopicsRequest(after=found[-1].name if found else "", limit=TOPICS_PAGE)
            found += (page := (await self._call(request, pb.ListTopicsReply)).topics)
            if len(page) < TOPICS_PAGE:
                return found

    async def _search_topic(self, topic: pb.Topic) -> None:
        is_whole = True
        for queue, shard in enumerate(topic.queue_shards):
            request = pb.TraceQueueRequest(topic=topic.name, queue=queue, group=self.query.group)
            is_whole &= await self._scan(request, shard, f"topic {topic.name}")
            self._advance(1)
        self.topics += is_whole
        for message in self._found.values():
            if message.topic == topic.name and message.may_be_redriven and not is_whole:
                for each in message.groups:
                    if each.state == pb.DELIVERY_STATE_ACKNOWLEDGED:
                        each.state = pb.DELIVERY_STATE_PASSED
                        each.detail = "the group acknowledged it, or it was redriven to a part that was not searched"

    async def _scan(self, request: _Request, shard: int, place: str) -> bool:
        """Read all parts of a shard's transactions or of a queue, and return whether that succeeded."""
        query = self.query
        until_ms = query.until_ms
        if self._before.time_ms < (until_ms or TIME_MS_MAX):
            until_ms = self._before.time_ms
        request.key, request.pending_only = query.key, query.pending_only
        request.since_time_ms, request.until_time_ms = query.since_ms, until_ms
        matches = 0
        is_crowded = False
        while True:
            request.id_only = bool(self._topic_of_id)
            if isinstance(request, pb.TraceQueueRequest):
                request.skip_finished = is_crowded and not self._awaits_redrives(request.topic)
            ask = partial(self._ask, request, shard, place)
            # Once the id's topic is known, the other topics are not searched.
            if isinstance(request, pb.TraceQueueRequest) and not request.after and not request.id_only:
                ask = partial(self._read_ahead.ask, request, shard, ask)
            if (reply := await ask()) is None:
                return False
            matches += self._merge_all(reply.messages)
            self._note_gaps(reply, place)
            if not reply.next or (is_crowded and self._has_reached_backlog(reply)):
                break
            if matches > query.limit + PASSED_MAX and not self._awaits_redrives(request.topic):
                self.note(place, "Too many messages match to find all unfinished ones. Name a group or a period.")
                is_crowded = True
                break
            is_crowded = matches > query.limit
            request.after = reply.next
            self._advance(0)
        self.is_truncated |= is_crowded
        if is_crowded and isinstance(request, pb.TraceQueueRequest) and not query.pending_only:
            # The scan has skipped messages, or has ended early.
            return await self._scan_newest(request, shard, query.since_ms, until_ms) is not None
        return True

    async def _scan_newest(self, request: pb.TraceQueueRequest, shard: int, since_ms: int, until_ms: int) -> int | None:
        """Find the newest matches of a period, by halving it. Return how many were seen, or None after a failure."""
        place, limit = f"topic {request.topic}", self.query.limit
        request.since_time_ms, request.until_time_ms = since_ms, until_ms
        request.skip_finished = False
        request.after = b""
        matches = passed = 0
        while (reply := await self._ask(request, shard, place)) is not None:
            visible = [each for each in reply.messages if each.state == pb.MESSAGE_STATE_VISIBLE and not each.redriven]
            # A redriven message's first offset may be in an earlier half, whose scan returns both in order.
            redriven = [each for each in reply.messages if each.redriven]
            matches += self._merge_all(visible)
            self._merge_all([each for each in redriven if (each.topic, each.message_id) in self._found])
            passed += len(reply.messages)
            if not reply.next:
                return matches
            if matches > limit and visible and (last_ms := visible[-1].time_ms) != until_ms:
                # The broker's clock may be ahead of this one. Then the later half begins as far ahead again.
                middle_ms = last_ms + abs((until_ms or int(time.time() * 1_000)) - last_ms) // 2
                later = await self._scan_newest(request, shard, middle_ms + 1, until_ms)
                if later is not None and later < limit:
                    later = await self._scan_newest(request, shard, last_ms, middle_ms)
                return None if later is None else matches
            if passed > limit + PASSED_MAX:
                self.note(place, "Too many messages match to find the newest ones.")
                return matches
            request.after = reply.next
        return None

    def _note_gaps(self, reply: pb.TraceReply, place: str) -> None:
        if reply.has_hidden:
            self.note(place, "Some groups are left out: you may not describe them, or there are too many.")
        if reply.purge_time_ms:
            # Each queue is purged at its own time.
            self._purged_ms[place] = max(reply.purge_time_ms, self._purged_ms.get(place, 0))
        if reply.is_trimmed:
            cause = "Retention or a purge" if reply.purge_time_ms else "Retention"
            self.note(place, f"{cause} has removed older messages.", is_stored=False)

    async def _ask(self, request: _Request, shard: int, place: str) -> pb.TraceReply | None:
        if self.query.is_leaderless(shard):
            self._failed_shards[shard] = f"Shard {shard} has no leader."
        reason = "The search ran out of time." if time.monotonic() > self._until_s else self._failed_shards.get(shard)
        if reason is None:
            try:
                reply: pb.TraceReply = await self._call(request, pb.TraceReply)
            except self._failure as error:
                if error.name == Error.PERMISSION_DENIED and self.query.topic:
                    raise
                reason = "You have no grant to consume." if error.name == Error.PERMISSION_DENIED else error.message
                if error.name not in _OF_ONE_TOPIC:
                    # Otherwise each of its queues would wait for the timeout.
                    self._failed_shards[shard] = reason
            else:
                self.scanned += sum(each.scanned_count for each in (reply, *reply.further_replies))
                return reply
        self.note(place, reason)
        return None

    def _has_reached_backlog(self, reply: pb.TraceReply) -> bool:
        """Return whether the rest of a queue can only have waiting messages, for which there is no room."""
        if not reply.messages or sum(_kind_of(each) == "waiting" for each in self._found.values()) < self.query.limit:
            return False
        last = reply.messages[-1]
        is_unread = all(each.state == pb.DELIVERY_STATE_WAITING and not each.time_ms for each in last.groups)
        return last.state == pb.MESSAGE_STATE_VISIBLE and is_unread and not self._awaits_redrives(last.topic)

    def _awaits_redrives(self, topic: str) -> bool:
        return any(each.topic == topic and each.may_be_redriven for each in self._found.values())

    def _merge_all(self, seen: Sequence[pb.TracedMessage]) -> int:
        """Add the matches of a reply. Return how many of them are neither on an earlier page nor redriven."""
        for each in seen:
            self._merge(each)
        if seen:
            self._prune(is_final=False)
        return sum(position_of(each) < self._before and not each.redriven for each in seen)

    def _merge(self, seen: pb.TracedMessage) -> None:
        known = self._found.get(name := (seen.topic, seen.message_id))
        if known is not None and known.HasField("offset"):
            if position_of(known) != position_of(seen):
                _merge_groups(known, seen.groups)
        elif not seen.redriven or self.query.since_ms <= seen.time_ms <= (self.query.until_ms or math.inf):
            self._found[name] = seen
            if seen.message_id.hex() == self.query.key.lower():
                self._topic_of_id = seen.topic

    def _prune(self, *, is_final: bool) -> None:
        """Drop the messages beyond the limit. Until the end, keep those whose state a redrive may still change."""
        limit, kinds = self.query.limit, Counter[_Kind]()
        listed = [each for each in self.messages if position_of(each) < self._before]
        kept = listed[-limit:]
        for each in listed[:-limit]:
            kind = _kind_of(each)
            kinds[kind] += 1
            if kind != "finished" and kinds[kind] <= limit:
                kept.append(each)
        if not is_final:
            kept += [each for each in self._found.values() if each.may_be_redriven]
        self._found = {(each.topic, each.message_id): each for each in kept}
        self.is_truncated |= any((each.topic, each.message_id) not in self._found for each in listed)

    def _advance(self, parts: int) -> None:
        self._done += parts
        if self.query.progress is not None:
            self.query.progress(self._done, self._total, self.scanned)


def position_of(message: pb.TracedMessage) -> Position:
    """Return where a message stands among the matches. One without a time has yet to become visible."""
    return Position(message.time_ms or TIME_MS_MAX, message.queue, message.offset, message.message_id)


def _kind_of(message: pb.TracedMessage) -> _Kind:
    states = {each.state for each in message.groups}
    is_postponed = any(each.state == pb.DELIVERY_STATE_WAITING and each.time_ms for each in message.groups)
    if is_postponed or states & {pb.DELIVERY_STATE_IN_FLIGHT, pb.DELIVERY_STATE_RETRYING}:
        return "begun"
    if pb.DELIVERY_STATE_DEAD in states:
        return "dead"
    return "waiting" if message.state in _PENDING or pb.DELIVERY_STATE_WAITING in states else "finished"


def _merge_groups(message: pb.TracedMessage, later: Sequence[pb.TracedDelivery]) -> None:
    """Keep each group's state at the first offset that it has not finished, or else at the last."""
    known = {each.group: each for each in message.groups}
    for each in later:
        if each.group not in known:
            message.groups.append(each)
        elif known[each.group].state not in _UNFINISHED:
            known[each.group].CopyFrom(each)


def _listed(places: list[str]) -> str:
    more = len(places) - NAMES_SHOWN_MAX
    return ", ".join(places[:NAMES_SHOWN_MAX]) + (f" and {more:,} more" if more > 0 else "")
