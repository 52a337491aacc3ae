"""The methods of `tally.admin` for delayed messages and dead letters, and what they return."""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Iterable
from datetime import datetime
from typing import Any, Literal

from tallymq._base import times
from tallymq._base.compression import plain_body
from tallymq._base.dead_letters import RATE_MAX, Overtakings, Request, Walk, redrive_request
from tallymq._base.records import check_name, checked_id, readable
from tallymq._transport.attempts import ACTS_AGAIN, after_unknown_outcome, forbid_repeat
from tallymq.admin._calls import Caller, built, check_count, operation
from tallymq.admin._reading import read, result
from tallymq.exceptions import ClosedError, ConfigurationError, DecodeError, TallyError, Unavailable
from tallymq.proto import admin_pb2 as pb
from tallymq.types import Message, Time, utc_time

PAGE_MAX = 1_000
_LEFT_OUT = "They stay dead letters. If they add something, as transfers do, pass include_overtaken=True."
_REDRIVEN = "They were redriven, and may overwrite newer data. skip_overtaken=True leaves such letters out."

log = logging.getLogger("tallymq")


class Page[Item](list[Item]):
    """One page of a long list.

    Attributes:
        next: Pass it as `after` to get the next page. None on the last page.

    Example:
        page = tally.admin.list_delayed_messages("reminders")
        if page.next is not None:
            page = tally.admin.list_delayed_messages("reminders", after=page.next)
    """

    def __init__(self, items: Iterable[Item], next_place: bytes) -> None:
        super().__init__(items)
        self.next = next_place.hex() or None


@result
class DelayedMessage:
    """A message that waits for its delivery time.

    Attributes:
        id: The message id, as `cancel()` takes it.
        queue: The queue within the topic.
        deliver_at: When it becomes visible.

    Example:
        for delayed in tally.admin.list_delayed_messages("reminders"):
            print(delayed.id, delayed.deliver_at)
    """

    id: str
    queue: int
    deliver_at: datetime


@result
class DeadLetter:
    """A message that a group gave up on.

    Attributes:
        message: The message, as in its last delivery. Its `visible_time` is when it became a dead letter. A body that
            cannot be decompressed is given as it is stored.
        attempts: How often it was delivered since it was published or last redriven.
        reason: What the last consumer gave as the reason.
        time: When it became a dead letter.
        overtaken: Whether the group has handled a later message of its key, or will get one before a redrive. The
            redrive could then overwrite newer data. "unknown" if the broker cannot tell.

    Example:
        for letter in tally.admin.list_dead_letters("bank-b", "transfers"):
            print(letter.message.id, letter.reason)
    """

    message: Message
    attempts: int
    reason: str
    time: datetime
    overtaken: Literal["yes", "no", "unknown"] = "unknown"


class RedriveCount(int):
    """How many dead letters were redriven, and which of the selected ones a later message of their key had overtaken.

    Attributes:
        skipped: How many of those below were left out, and stay dead letters: all of them, or none.
        overtaken: How many were overtaken.
        overtaken_ids: The message ids of the first 10,000 of them.
        maybe_overtaken: For how many the broker could not tell.
        maybe_overtaken_ids: The message ids of the first 10,000 of them.

    Example:
        count = tally.admin.redrive_dead_letters("bank-b", "transfers")
        print(count.overtaken_ids)
    """

    skipped: int = 0
    overtaken: int = 0
    overtaken_ids: tuple[str, ...] = ()
    maybe_overtaken: int = 0
    maybe_overtaken_ids: tuple[str, ...] = ()


@result
class DeadLetterPosition:
    """A dead letter without its message.

    Attributes:
        topic: The topic.
        queue: The queue within the topic.
        offset: The position in the queue.
        attempts: How often it was delivered.
        reason: What the last consumer gave as the reason.
        time: When it became a dead letter.
        overtaken: As in `DeadLetter`. It is "unknown" if the node that answers has no current replica of the queue.

    Example:
        for position in tally.admin.locate_dead_letters("bank-b", "transfers").dead_letters:
            print(position.queue, position.offset)
    """

    topic: str
    queue: int
    offset: int
    attempts: int
    reason: str
    time: datetime | None
    overtaken: Literal["yes", "no", "unknown"] = "unknown"


@result
class DeadLetterPositions:
    """Dead letters without their messages.

    Attributes:
        dead_letters: By queue and offset.
        missing_shards: Shards that are left out, because they have no leader now.

    Example:
        found = tally.admin.locate_dead_letters("bank-b", "transfers")
        print(found.dead_letters, found.missing_shards)
    """

    dead_letters: tuple[DeadLetterPosition, ...]
    missing_shards: tuple[int, ...]


@result
class DeadLetterTrim:
    """What `trim_dead_letters` did on a queue.

    Attributes:
        deleted: How many it deleted.
        left: How many the group still has there.

    Example:
        trim = tally.admin.trim_dead_letters("bank-b", "transfers", 0, until="7d ago")
        print(trim.deleted, trim.left)
    """

    deleted: int
    left: int


class MessageOperations(Caller):
    """The part of `Operations` that handles single messages."""

    @operation
    async def list_delayed_messages(
        self, topic: str, *, limit: int = 100, after: str | None = None, timeout_s: float | None = None
    ) -> Page[DelayedMessage]:
        """List the messages of a topic that wait for their delivery time, except those of undecided transactions.

        Args:
            topic: The topic.
            limit: The page size, 1 to 1,000.
            after: The `next` of the previous page.
            timeout_s: Overrides the client's timeout.

        Returns:
            A page of messages, soonest first.

        Raises:
            UnknownTopic: There is no such topic.

        Example:
            for message in tally.admin.list_delayed_messages("reminders"):
                print(message.id, message.deliver_at)
        """
        check_count("limit", limit, 1, PAGE_MAX)
        request = pb.ListDelayedMessagesRequest(topic=check_name(topic, "Topic"), after=place_of(after), limit=limit)
        reply = await self._call(request, pb.ListDelayedMessagesReply, timeout_s)
        if reply.missing_shards:
            raise Unavailable(f"Shard {reply.missing_shards[0]} has no leader, so the list would be incomplete.")
        messages = (
            DelayedMessage(id=each.message_id.hex(), queue=each.queue, deliver_at=utc_time(each.delivery_time_ms))
            for each in reply.messages
        )
        return Page(messages, reply.next)

    @operation
    async def cancel_message(self, message_id: str, *, timeout_s: float | None = None) -> bool:
        """Cancel a delayed message: see `Tally.cancel`.

        Args:
            message_id: The id from its receipt.
            timeout_s: Overrides the client's timeout.

        Returns:
            False if it was cancelled already.

        Example:
            tally.admin.cancel_message(receipt.id)
        """
        request = pb.CancelMessageRequest(message_id=checked_id(message_id))
        return not (await self._call(request, pb.CancelMessageReply, timeout_s)).already_cancelled

    @operation
    async def list_dead_letters(
        self,
        group: str,
        topic: str,
        *,
        message_id: str | None = None,
        reason: str | None = None,
        limit: int = 100,
        after: str | None = None,
        timeout_s: float | None = None,
    ) -> Page[DeadLetter]:
        """List a group's dead letters on a topic, with their messages.

        Args:
            group: The consumer group.
            topic: The topic.
            message_id: Only the message with this id.
            reason: Only those whose reason contains this text.
            limit: The page size, 1 to 1,000.
            after: The `next` of the previous page.
            timeout_s: Overrides the client's timeout, for each call to the broker.

        Returns:
            A page of dead letters, by queue and offset. The last page may be empty.

        Raises:
            UnknownGroup: There is no such group.
            UnknownTopic: There is no such topic.

        Example:
            for letter in tally.admin.list_dead_letters("bank-b", "transfers"):
                print(letter.message.id, letter.reason)
        """
        check_count("limit", limit, 1, PAGE_MAX)
        request = pb.BrowseDeadLettersRequest(**_selection(group, topic, message_id, reason), after=place_of(after))
        pages = await self._pages(request, pb.BrowseDeadLettersReply, "dead_letters", limit, timeout_s)
        return Page((_dead_letter_of(each) for page in pages for each in page.dead_letters), pages[-1].next)

    @operation
    async def redrive_dead_letters(
        self,
        group: str,
        topic: str,
        *,
        message_id: str | None = None,
        reason: str | None = None,
        rate: int | None = None,
        skip_overtaken: bool = False,
        include_overtaken: bool = False,
        dry_run: bool = False,
        timeout_s: float | None = None,
    ) -> RedriveCount:
        """Deliver dead letters again to their group only, with the same ids and fresh attempts.

        Each goes behind the messages that are visible now. One that dies again meanwhile stays a dead letter. After an
        error or an interruption, call again for the rest. Those with the reason "inbox pruned" may have been applied
        already, so they are redriven only by their id or by that reason.

        A dead letter that a later message of its key has overtaken can overwrite newer data. On a key-ordered
        topic it stays a dead letter, and on other topics it is redriven. A warning says which, unless you choose.

        Args:
            group: The consumer group.
            topic: The topic.
            message_id: Only the message with this id.
            reason: Only those whose reason contains this text.
            rate: The most messages per second. By default there is no limit.
            skip_overtaken: Leave out those that are overtaken, or for which the broker cannot tell. They stay dead
                letters.
            include_overtaken: Redrive those too. That is right for messages that add something, such as transfers.
            dry_run: Only count them.
            timeout_s: Overrides the client's timeout, for each call to the broker.

        Returns:
            How many were redriven, or would be: an `int` whose attributes tell which were overtaken.

        Raises:
            ConfigurationError: Both `skip_overtaken` and `include_overtaken` are set.
            UnknownGroup: There is no such group.
            UnknownTopic: There is no such topic.

        Example:
            tally.admin.redrive_dead_letters("bank-b", "transfers", reason="ConnectionError", rate=100)
        """
        fields = _selection(group, topic, message_id, reason) | {"dry_run": dry_run}
        request = redrive_request(fields, skip_overtaken=skip_overtaken, include_overtaken=include_overtaken)
        found = Overtakings()
        try:
            count = RedriveCount(await self._walk(request, rate, timeout_s, found))
        finally:
            if found and not (dry_run or skip_overtaken or include_overtaken):
                advice = _LEFT_OUT if found.are_left_out else _REDRIVEN
                log.warning("Redrive for group %s on topic %s: %s %s", group, topic, found, advice)
        count.skipped = found.certain.count + found.possible.count if found.are_left_out else 0
        count.overtaken, count.overtaken_ids = found.certain.count, tuple(found.certain.ids)
        count.maybe_overtaken, count.maybe_overtaken_ids = found.possible.count, tuple(found.possible.ids)
        return count

    @operation
    async def delete_dead_letters(
        self,
        group: str,
        topic: str,
        *,
        message_id: str | None = None,
        reason: str | None = None,
        rate: int | None = None,
        dry_run: bool = False,
        timeout_s: float | None = None,
    ) -> int:
        """Delete dead letters permanently.

        Args:
            group: The consumer group.
            topic: The topic.
            message_id: Only the message with this id.
            reason: Only those whose reason contains this text.
            rate: The most messages per second. By default there is no limit.
            dry_run: Only count them.
            timeout_s: Overrides the client's timeout, for each call to the broker.

        Returns:
            How many were deleted, or would be.

        Raises:
            UnknownGroup: There is no such group.
            UnknownTopic: There is no such topic.

        Example:
            tally.admin.delete_dead_letters("bank-b", "transfers", message_id=letter.message.id)
        """
        request = pb.DiscardDeadLettersRequest(**_selection(group, topic, message_id, reason), dry_run=dry_run)
        return await self._walk(request, rate, timeout_s)

    @operation
    async def locate_dead_letters(
        self, group: str, topic: str, *, limit: int = 100, timeout_s: float | None = None
    ) -> DeadLetterPositions:
        """List a group's dead letters on a topic without reading their messages, also while a shard has no leader.

        Args:
            group: The consumer group.
            topic: The topic.
            limit: How many at most, 1 to 1,000.
            timeout_s: Overrides the client's timeout.

        Returns:
            Their positions and reasons.

        Raises:
            UnknownGroup: There is no such group.

        Example:
            reasons = {each.reason for each in tally.admin.locate_dead_letters("bank-b", "transfers").dead_letters}
        """
        check_count("limit", limit, 1, PAGE_MAX)
        request = built(pb.ListDeadLettersRequest, group=group, topic=topic, limit=limit)
        return read(DeadLetterPositions, await self._call(request, pb.ListDeadLettersReply, timeout_s))

    @operation
    async def trim_dead_letters(
        self,
        group: str,
        topic: str,
        queue: int,
        *,
        until: Time,
        progress: Callable[[DeadLetterTrim], object] | None = None,
        timeout_s: float | None = None,
    ) -> DeadLetterTrim:
        """Delete a group's oldest dead letters on one queue permanently, up to the first that is newer than a time.

        Args:
            group: The consumer group.
            topic: The topic.
            queue: The queue.
            until: Keep those that became dead letters later.
            progress: Called on the client's event loop with the counts so far.
            timeout_s: Overrides the client's timeout, for each call to the broker.

        Returns:
            How many were deleted, and how many are left.

        Raises:
            UnknownGroup: There is no such group.

        Example:
            tally.admin.trim_dead_letters("bank-b", "transfers", 0, until="7d ago")
        """
        until_ms, deleted = times.time_ms("until", until), 0
        request = built(pb.DeleteDeadLettersRequest, group=group, topic=topic, queue=queue, until_time_ms=until_ms)
        while True:
            try:
                reply = await self._call(request, pb.DeleteDeadLettersReply, timeout_s)
            except TallyError as error:
                if deleted:
                    error.definite = False
                raise
            deleted += reply.deleted
            done = DeadLetterTrim(deleted=deleted, left=reply.left)
            if progress:
                progress(done)
            if not reply.more:
                return done

    async def _walk(
        self, request: Request, rate: int | None, timeout_s: float | None, overtakings: Overtakings | None = None
    ) -> int:
        if rate is not None:
            check_count("rate", rate, 1, RATE_MAX)
        # The walk plans each page with a dry run, which changes the request.
        dry_run, walk = request.dry_run, Walk(request, rate, overtakings)
        try:
            while not walk.is_done:
                await asyncio.sleep(walk.pause_s)
                if self._access.closed:
                    raise ClosedError(f"The client was closed after {walk.count:,} dead letters.")
                walk.answered(await self._call(request, pb.HandledDeadLetters, timeout_s))
        except TallyError as error:
            if dry_run:
                raise
            reported = after_unknown_outcome(error) if walk.count else error
            forbid_repeat(reported, ACTS_AGAIN)
            raise reported from error.__cause__
        return walk.count


def _selection(group: str, topic: str, message_id: str | None, reason: str | None) -> dict[str, Any]:
    # An empty value, such as an unset variable, must not widen the selection to everything.
    if reason is not None and not reason:
        raise ConfigurationError(f"reason is None or a text that is not empty, not {reason!r}.")
    return {
        "group": check_name(group, "Consumer group"),
        "topic": check_name(topic, "Topic"),
        "message_id": b"" if message_id is None else checked_id(message_id),
        "reason": reason or "",
    }


def _dead_letter_of(letter: pb.DeadLetter) -> DeadLetter:
    fields: dict[str, Any] = readable(letter.record)
    # A body that does not decompress may be why it is a dead letter.
    with contextlib.suppress(DecodeError):
        fields["body"] = plain_body(letter.record)
    time = utc_time(letter.time_ms)
    fields.update(topic=letter.topic, queue=letter.queue, offset=letter.offset)
    message = Message(id=letter.message_id.hex(), attempt=letter.attempts, visible_time=time, **fields)
    return read(DeadLetter, letter, message=message)


def place_of(after: str | None) -> bytes:
    """Return the position that an `after` argument names. Raises ConfigurationError."""
    try:
        return bytes.fromhex(after or "")
    except TypeError, ValueError:
        raise ConfigurationError(f"after is the `next` of a page, not {after!r}.") from None
