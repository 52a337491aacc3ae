"""The check scheduler of one shard: who is asked next about what, while this node leads it.

The half batches of each line (producer group and principal) wait in the order of their due times, in the shard's state.
Lines that somebody can be asked about are served as there is room: what waits is only read when somebody may be asked,
so however much is in doubt, a producer is asked at the pace it answers, nothing is kept in memory, and no line holds up
another. Lines that nobody can be asked about are swept, a few at a time: their checks count as not answered, with
back-off, so that a group that stays away costs little, and is told of.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass
from random import Random

import structlog

from tallymq.service.core.alarm import RETRY_MS, Alarm
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.transactions.check_messages import check_of
from tallymq.service.core.transactions.model import Check
from tallymq.service.core.transactions.producers import Asked, Line, Party, Producers, who
from tallymq.service.observability.logs import LogThrottle
from tallymq.service.observability.metrics import Metrics
from tallymq.txn.messages.check_backoff import back_off_ms, unknown_wait_ms
from tallymq.txn.messages.check_schedule import UNANSWERED_MAX
from tallymq.txn.model.answers import HalfInfo
from tallymq.txn.model.commands import CheckSent, RecordChecks, rules_version
from tallymq.txn.queries import lookup

AT_ONCE = 256
"""Half batches of one look, and of one command."""
PAGE = 32
"""Half batches read at once: often there is room for few."""
GATHER_MS = 20
"""What is answered, and who can be asked more, is seen to after so long, for many at once: each time costs an entry."""
SERVED_AT_ONCE = 8
"""Lines that are asked about at the same time, so that what is recorded of them is stored together: after an outage
thousands have something due, and an entry for each, one after the other, took half a minute."""
LINES_AT_ONCE = 64
SWEEP_AT_ONCE, SWEEP_PAUSE_MS = 64, 400
"""Half batches of one command about lines that nobody can be asked about, and the pause between two: 160 a second in
each shard. More would take the node's time from those who publish while a million are in doubt."""
SWEEP_MS_MAX = 60_000
BUSY_WAIT_MS = 5_000
"""A half batch whose own producer has no room while others have some is out of their way for so long, twice at most."""
NEXT_LOOK_MS = 100
FOR_EVER_MS = 1 << 60

log = structlog.get_logger("tallymq.service.core.transactions.checks")


@dataclass
class _Walk:
    """A line is asked again about all that nobody answered, from its beginning: somebody came back at `began_ms`."""

    began_ms: int
    after: tuple[int, int, int]


class ShardChecks:
    """Of one shard."""

    def __init__(
        self, cluster: Cluster, shard: Shard, producers: Producers, metrics: Metrics, random: Random, orphan_ms: int
    ) -> None:
        self.alarm = Alarm(lambda: shard.clock_ms)
        self._cluster = cluster
        self._shard = shard
        self._producers = producers
        self._metrics = metrics
        self._random = random
        self._orphan_ms = orphan_ms
        self._leading_since_ms = shard.clock_ms
        self._due: dict[Line, int] = {}
        self._full: set[Line] = set()
        self._walks: dict[Line, _Walk] = {}
        self._notes: list[CheckSent] = []
        # One line in a turn of the loop: bodies may be read for it, a megabyte each.
        self._asking = asyncio.Lock()
        self._sweep_due_ms = 0
        self._sweep_next_ms = 0
        self._sweep_after: Line | None = None
        self._stuck = LogThrottle()
        self._unreadable = LogThrottle()

    # What is told to it

    def began_to_lead(self) -> None:
        """Give producers the grace to connect, then ask about all that nobody answered."""
        self._leading_since_ms = self._shard.clock_ms
        self._sweep_due_ms = 0
        self._sweep_after = None
        self._notes.clear()
        for line in self._producers.lines():
            self.opened(line)
        self.alarm.ring()

    def due(self, line: Line, due_ms: int) -> None:
        """A check of a line becomes due at `due_ms`."""
        if not self._producers.has(line):
            self._sweep_due_ms = min(self._sweep_due_ms, due_ms)
        elif line not in self._full:
            self._due[line] = min(self._due.get(line, due_ms), due_ms)
        self.alarm.set_due(due_ms)

    def opened(self, line: Line) -> None:
        """Somebody came who can be asked about a line."""
        if self._shard.is_leader:
            now_ms = self._shard.clock_ms
            self._walks[line] = _Walk(now_ms, (now_ms, 0, 0))
            self._look_soon(line)

    def emptied(self, line: Line) -> None:
        """The last one left who could be asked about a line."""
        self._due.pop(line, None)
        self._walks.pop(line, None)
        self._full.discard(line)
        self._sweep_due_ms = 0
        self.alarm.ring()

    def room_made(self, line: Line) -> None:
        """Somebody may be asked more about a line."""
        if line in self._full:
            self._look_soon(line)

    def _look_soon(self, line: Line) -> None:
        self._full.discard(line)
        self._due[line] = 0
        self._work_soon()

    def _work_soon(self) -> None:
        self.alarm.set_due(self._shard.clock_ms + GATHER_MS)

    def unknown(self, asked: Asked) -> None:
        """A producer answered, and left something in doubt."""
        wait_ms = unknown_wait_ms(self._random.random())
        self._note(CheckSent(asked.index, asked.batch, self._shard.clock_ms + wait_ms, counted=False, answered=True))

    def again(self, asked: Asked) -> None:
        """Whoever was asked says nothing, and a check was missed for that."""
        wait_ms = unknown_wait_ms(self._random.random())
        self._note(CheckSent(asked.index, asked.batch, self._shard.clock_ms + wait_ms, counted=False))

    def left(self, asked: Asked) -> None:
        """Whoever was asked has gone: others are asked after the grace."""
        self._note(CheckSent(asked.index, asked.batch, self._shard.clock_ms + self._orphan_ms, counted=False))

    def not_stored(self, asked: Asked) -> None:
        """A producer answered, and that could not be stored: it is asked once more as soon as it can."""
        self._note(CheckSent(asked.index, asked.batch, self._shard.clock_ms + RETRY_MS, counted=False))

    def _note(self, check: CheckSent) -> None:
        self._notes.append(check)
        self._work_soon()

    # What it does

    async def run(self) -> None:
        """Ask what is due, for ever."""
        await self.alarm.serve(self._work, log.bind(work="checks", shard=self._shard.number))

    async def _work(self) -> None:
        if not self._shard.is_leader:
            self._due.clear()
            self._walks.clear()
            self._full.clear()
            self._notes.clear()
            # Looked at here, too: whoever leads next is not to pass over all that was decided until then.
            page = lookup.check_lines(self._shard.view, self._sweep_after, LINES_AT_ONCE)
            self._sweep_after = (page[-1].producer_group, page[-1].principal) if page else None
            return
        await self._record_notes()
        now_ms = self._shard.clock_ms
        lines = [line for line, due_ms in self._due.items() if due_ms <= now_ms]
        for first in range(0, len(lines), SERVED_AT_ONCE):
            some = map(self._serve_line, lines[first : first + SERVED_AT_ONCE])
            for error in await asyncio.gather(*some, return_exceptions=True):
                if error is not None:
                    raise error
        if self._sweep_due_ms <= now_ms:
            await self._sweep(now_ms)
        self.alarm.set_due(min([self._sweep_due_ms, *self._due.values()]))

    async def _record_notes(self) -> None:
        while self._notes:
            notes, self._notes = self._notes[:AT_ONCE], self._notes[AT_ONCE:]
            try:
                await self._record(notes)
            except Refused:
                # They stay few: until they are stored nothing more is asked.
                self._notes[:0] = notes
                raise

    async def _record(self, checks: list[CheckSent]) -> None:
        if checks:
            command = RecordChecks(tuple(checks))
            if not self._cluster.members_know(self._shard, rules_version([command])):
                # An earlier version in the midst of an upgrade would stop at it: who was asked is not kept then.
                command = RecordChecks(tuple([CheckSent(c.index, c.batch, c.next_check_ms, c.counted) for c in checks]))
            await self._cluster.require(self._shard, command)

    async def _serve_line(self, line: Line) -> None:
        """Ask about a line; what was asked and could not be stored is looked at again after a pause."""
        walk = self._walks.get(line)
        walked_to = walk.after if walk is not None else (0, 0, 0)
        try:
            await self._ask_line(line)
        except Exception:
            if walk is not None:
                walk.after = walked_to
            if self._producers.has(line):
                # A pause, and not as soon as there is room: answers are refused too, and each of them makes room.
                self._full.discard(line)
                self._due[line] = self._shard.clock_ms + RETRY_MS
            raise

    async def _ask_line(self, line: Line) -> None:
        """Ask about a line as much as there is room for, first what is due, then what its walk finds."""
        now_ms = self._shard.clock_ms
        self._due.pop(line, None)
        async with self._asking:
            if not self._producers.has(line):
                # Its last producer went before its turn came, and with it what is remembered of a line.
                return
            if self._producers.anybody(line) is None:
                self._full.add(line)
                return
            records = self._ask_about(line, now_ms)
            await asyncio.sleep(0)
        await self._record(records)
        if line in self._full or not self._producers.has(line):
            return
        next_ms = lookup.line_next_ms(self._shard.view, *line)
        if line in self._walks:
            next_ms = now_ms
        if next_ms:
            # What could not be asked was put off: not more of it at once than so much in so long.
            parked = any(not sent.counted for sent in records)
            next_ms = max(next_ms, now_ms + NEXT_LOOK_MS) if parked else next_ms
            self._due[line] = min(self._due.get(line, next_ms), next_ms)

    def _ask_about(self, line: Line, now_ms: int) -> list[CheckSent]:
        records: list[CheckSent] = []
        for half in self._waiting(line, now_ms):
            sent = self._ask(half, line)
            if sent is None:
                self._full.add(line)
                break
            records.append(sent)
        walk = self._walks.get(line)
        if walk is not None and not records and line not in self._full:
            self._step(walk, line, records)
        return records

    def _step(self, walk: _Walk, line: Line, records: list[CheckSent]) -> None:
        """Ask about some more of what is not due yet because nobody answered."""
        is_over = True
        for half in self._waiting(line, FOR_EVER_MS, walk.after):
            is_over = False
            # What was never asked about comes by itself, and what was since the walk began is behind it.
            if half.unanswered and half.last_check_ms <= walk.began_ms and not self._misses(half):
                sent = self._ask(half, line)
                if sent is None:
                    self._full.add(line)
                    return
                records.append(sent)
            walk.after = (half.next_check_ms, half.index, half.batch)
        if is_over:
            del self._walks[line]

    def _waiting(self, line: Line, until_ms: int, after: tuple[int, int, int] = (0, 0, 0)) -> Iterator[HalfInfo]:
        """Yield half batches of a line that are due by `until_ms`, in their order, `AT_ONCE` at most."""
        for _ in range(AT_ONCE // PAGE):
            page = lookup.line_due(self._shard.view, *line, until_ms, PAGE, after)
            yield from page
            if len(page) < PAGE:
                return
            after = (page[-1].next_check_ms, page[-1].index, page[-1].batch)

    def _misses(self, half: HalfInfo) -> bool:
        """Return whether a check about it is open: it is made up for if nobody answers that one."""
        return self._producers.miss((self._shard.number, half.index, half.batch))

    def _ask(self, half: HalfInfo, line: Line) -> CheckSent | None:
        """Ask somebody; return what is to be recorded, None if nobody has room."""
        now_ms = self._shard.clock_ms
        if self._misses(half):
            # Whoever was asked says nothing: as if asked again.
            return self._counted(half, line, now_ms, half.asked)
        party = self._producers.own(line, half.instance)
        if party is not None and not party.has_room:
            wait_ms = BUSY_WAIT_MS + self._random.randrange(BUSY_WAIT_MS)
            return None if self._producers.anybody(line) is None else self._put_off(half, now_ms + wait_ms)
        if party is None:
            wait_ms = self._grace_left_ms(half.instance)
            if wait_ms > 0:
                return self._put_off(half, now_ms + wait_ms)
            party = self._producers.anybody(line)
            if party is None:
                return None
        check = check_of(self._shard, half, self._unreadable, with_records=party.wants_records)
        if check is None:
            # As if nobody had been there to ask: it may never be readable, and others must not wait for it.
            return self._counted(half, line, now_ms, "")
        if not self._send(party, half, check):
            # Its node cannot be told now, but soon.
            return self._put_off(half, now_ms + unknown_wait_ms(self._random.random()))
        return self._counted(half, line, now_ms, who(party))

    def _put_off(self, half: HalfInfo, next_check_ms: int) -> CheckSent:
        return CheckSent(half.index, half.batch, next_check_ms, counted=False)

    def _counted(self, half: HalfInfo, line: Line, now_ms: int, asked: str) -> CheckSent:
        """One more check: the wait doubles, from the start again since somebody came back."""
        since_ms = half.prepared_ms
        if self._producers.has(line):
            since_ms = max(since_ms, now_ms - int(self._producers.opened_ago_s(line) * 1_000))
        if half.unanswered or not asked:
            self._metrics.checks_unanswered.inc()
        if half.unanswered + 1 == UNANSWERED_MAX:
            self._warn(half, now_ms)
        next_check_ms = now_ms + back_off_ms(since_ms, now_ms, self._random.random())
        return CheckSent(half.index, half.batch, next_check_ms, asked=asked)

    def _warn(self, half: HalfInfo, now_ms: int) -> None:
        """Say that something stays in doubt; of many one line, with their number."""
        if transactions := self._stuck.count(half.in_doubt.bit_count(), now_ms):
            log.warning(
                "transactions stay in doubt",
                shard=self._shard.number,
                transactions=transactions,
                checks=UNANSWERED_MAX,
                group=half.producer_group,
                topic=half.topic,
            )

    def _grace_left_ms(self, instance: int) -> int:
        """Return how long to wait for the preparing instance before others are asked."""
        gone_s = self._producers.since_left_s(instance)
        if gone_s is not None:
            return self._orphan_ms - int(gone_s * 1_000)
        return self._orphan_ms - (self._shard.clock_ms - self._leading_since_ms)

    def _send(self, party: Party, half: HalfInfo, check: Check) -> bool:
        bits = half.transactions_in_doubt
        asked = Asked(self._shard.number, half.index, half.batch, half.instance, half.sequence, bits)
        if not party.ask(asked, check):
            return False
        self._producers.asked(asked)
        self._metrics.checks_sent.inc()
        return True

    async def _sweep(self, now_ms: int) -> None:
        """Count what is due where there is nobody to ask, some lines at a time."""
        if self._sweep_after is None:
            self._sweep_next_ms = now_ms + SWEEP_MS_MAX
        records: list[CheckSent] = []
        lines = lookup.check_lines(self._shard.view, self._sweep_after, LINES_AT_ONCE)
        for found in lines:
            line = (found.producer_group, found.principal)
            if not self._producers.has(line):
                if found.next_check_ms <= now_ms:
                    room = SWEEP_AT_ONCE - len(records)
                    due = lookup.line_due(self._shard.view, *line, now_ms, room)
                    records += [self._counted(half, line, now_ms, "") for half in due]
                    # There may be more of it, or something else later.
                    self._sweep_next_ms = min(self._sweep_next_ms, now_ms + SWEEP_PAUSE_MS)
                    if len(due) == room:
                        # Others have their turn, too, however long this one is.
                        self._sweep_after = line
                        break
                else:
                    self._sweep_next_ms = min(self._sweep_next_ms, found.next_check_ms)
            self._sweep_after = line
        if not lines:
            self._sweep_after, self._sweep_due_ms = None, self._sweep_next_ms
        else:
            self._sweep_due_ms = now_ms + SWEEP_PAUSE_MS if records else now_ms
        await self._record(records)
