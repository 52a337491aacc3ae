"""Random histories that combine redrive, filters, resets, added queues, priorities, cancelling and trimming.

Each message is its own frame, so its sequence number names it. A queue is leased only after a wake-up, as in a server.
"""

from collections import Counter, defaultdict
from random import Random

import pytest
from msgspec.structs import asdict

from tallymq.txn.model import bits, commands, keys
from tallymq.txn.model.outcomes import Cancelled
from tallymq.txn.model.types import PRIORITIES, Batch, GroupOptions, Identity, QueueGrew, TopicOptions
from tallymq.txn.queries import lookup
from tests.support.reference_counts import count_all
from tests.support.view import Shard

GROUPS = ("all", "odd", "other")
KEYS = 12


def is_for(group, message):
    return group != "odd" or message % 2 == 1


class History:
    def __init__(self, seed):
        self.random, self.shard = Random(seed), Shard()
        self.ordered = seed % 3 > 0
        self.first_count = self.count = 1 if self.ordered else PRIORITIES
        self.keys = {}
        self.cancelled = set()
        self.places = {}
        self.awake = set()
        self.held = []
        self.tokens = Counter()
        self.due = defaultdict(set)
        """The places of each group's messages that were neither acknowledged nor dead letters since its last reset."""
        self.apply(commands.RaiseVersion(11), *map(self.ensure, range(self.count)))
        for group in GROUPS:
            options = (GroupOptions("t", tags="odd"),) if group == "odd" else ()
            self.apply(commands.PutGroup(group, 1_000, 1_000, 1, 1, options=options, options_version=len(options)))
            self.apply(commands.JoinGroup(group, "t", 1, tuple(range(self.count)), False))

    def ensure(self, queue):
        grown = self.count if self.count > self.first_count else 0
        options, groups = TopicOptions(priority=not self.ordered), GROUPS if grown else ()
        return commands.EnsureQueue("t", 1, queue, self.first_count, 0, 0, 0, self.ordered, options, grown, groups)

    def apply(self, *given, redriven_for=""):
        """Apply an entry, and note its wake-ups and the messages that it appended."""
        results = self.shard.apply(*given)
        for notice in self.shard.notices:
            if isinstance(notice, QueueGrew):
                self.awake |= {(group, notice.queue) for group in GROUPS if notice.group in ("", group)}
        for queue in range(self.count):
            info = lookup.queue(self.shard.view, "t", queue)
            for offset in range(info.first_offset, info.next_offset):
                if (queue, offset) not in self.places:
                    self.note(queue, offset, redriven_for)
        return results

    def note(self, queue, offset, redriven_for):
        runs = lookup.browse(self.shard.view, "t", queue, offset, 1)
        assert bool(runs) != bool(redriven_for)
        message = runs[0].sequence if runs else self.redriven
        assert message not in self.cancelled
        groups = [group for group in GROUPS if is_for(group, message)] if runs else [redriven_for]
        self.places[queue, offset] = message, groups, len(self.places)
        for group in groups:
            self.due[group].add((queue, offset))

    def publish(self):
        message = len(self.keys) + 1
        key = self.keys[message] = self.random.randrange(KEYS)
        times = (self.shard.now_ms + 1_500,) if self.random.random() < 0.3 else ()
        hashes, priorities = ((key,), b"") if self.ordered else ((), bytes([key % 3]))
        batch = Batch("t", 0, self.first_count, 1, 0, 1, 0, times, hashes, priorities)
        self.apply(commands.Publish(Identity(1, message, self.shard.now_ms + 60_000), "", "", (batch,)))

    def cancel(self):
        message = len(self.keys)
        if isinstance(self.apply(commands.CancelDelayed(keys.half_part(1, message) + bytes(4)))[0], Cancelled):
            self.cancelled.add(message)

    def lease(self):
        if not self.awake:
            return
        group, queue = self.random.choice(sorted(self.awake))
        self.awake.remove((group, queue))
        command = commands.Lease(
            group, "t", queue, 1, self.random.randint(1, 4), 99, 0, False, self.random.randint(0, 2)
        )
        if group == "odd":
            start = lookup.group_queue(self.shard.view, group, "t", queue).next_offset
            runs = lookup.browse(self.shard.view, "t", queue, start, count := self.random.randint(1, 6))
            skipped = bits.of([run.first_offset - start for run in runs if not is_for(group, run.sequence)])
            verdicts = {"first_offset": start, "count": count, "skipped": bits.pack(skipped)}
            command = commands.FilteredLease(**asdict(command), topic_id=1, filter_version=1, **verdicts)
        runs = self.apply(command)[0].runs
        for run in runs:
            self.check_delivery(group, run, {(queue, each.first_offset) for each in runs})
        for run in runs:
            self.awake.add((group, queue))
            self.tokens[group, self.keys[run.sequence]] = run.lease
            self.held.append((group, run))

    def check_delivery(self, group, run, together):
        place = (run.queue, run.first_offset)
        message, _, rank = self.places[place]
        assert message == run.sequence
        assert place in self.due[group]
        if self.ordered:
            assert run.lease > self.tokens[group, self.keys[message]]
            for other, _, other_rank in (self.places[each] for each in self.due[group] - together):
                assert self.keys[other] != self.keys[message] or other_rank > rank

    def settle(self):
        """End the oldest lease of a random key, with any outcome."""
        if not self.held:
            return
        group, chosen = self.random.choice(self.held)
        run = next(
            run for of, run in self.held if of == group and self.keys[run.sequence] == self.keys[chosen.sequence]
        )
        self.held.remove((group, run))
        ranges = (commands.LeasedRange("t", run.queue, run.lease, run.first_offset, 1),)
        ends = [commands.Acknowledge(group, ranges), commands.NegativeAcknowledge(group, ranges, 0, "r", True)]
        retries = [commands.Release(group, ranges), commands.NegativeAcknowledge(group, ranges, 0, "r", False)]
        command = self.random.choice(2 * ends + retries)
        if self.apply(command)[0].results == (None,) and command in ends:
            self.due[group].discard((run.queue, run.first_offset))

    def redrive(self):
        group, queue = self.random.choice(GROUPS), self.random.randrange(self.count)
        for letter in lookup.dead_letters(self.shard.view, group, "t", queue, -1, 2):
            self.redriven = letter.sequence
            command = commands.RedriveDeadLetters(
                group, "t", 1, queue, (letter.offset,), (self.keys[self.redriven],), 1
            )
            assert self.apply(command, redriven_for=group)[0].count == 1

    def reset(self):
        """Move a group to a point in time on all queues, leaving most of the cleanup to the timer."""
        group, rank = self.random.choice(GROUPS), self.random.randint(0, len(self.places))
        later = [place for place, (_, _, each) in self.places.items() if each >= rank]
        self.due[group] = set()
        for queue in range(self.count):
            info = lookup.queue(self.shard.view, "t", queue)
            offset = max(min([at for of, at in later if of == queue], default=info.next_offset), info.first_offset)
            self.apply(commands.ResetQueue(group, 0, "t", 1, queue, offset, self.shard.index, rank % 2 == 0, 1))
            places = [(queue, each) for each in range(offset, info.next_offset)]
            self.due[group] |= {place for place in places if group in self.places[place][1]}

    def grow(self):
        if self.ordered and self.count < 6:
            self.count *= self.random.choice((2, 3))
            self.apply(*map(self.ensure, reversed(range(self.count))))

    def trim(self):
        self.apply(commands.TrimQueue("t", 1, self.random.randrange(self.count), 1 << 40, 1_000))

    def wait(self):
        self.shard.now_ms += 400
        self.apply(commands.Expire(self.random.choice((2, 1_000))))


@pytest.mark.parametrize("seed", [*range(6), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(6, 60))])
def test_each_group_gets_its_messages_in_key_order_and_no_body_is_left(seed):
    history = History(seed)
    weights = {"publish": 14, "cancel": 2, "lease": 40, "settle": 25, "redrive": 8, "reset": 1, "trim": 3, "wait": 5}
    for step in history.random.choices([*weights, "grow"], [*weights.values(), 1], k=400):
        getattr(history, step)()
    for _ in range(5_000):
        if history.awake or history.held:
            history.lease()
            history.settle()
        elif lookup.next_timer_ms(history.shard.view):
            history.shard.now_ms = max(history.shard.now_ms, lookup.next_timer_ms(history.shard.view))
            history.wait()
    assert not any(history.due.values())
    assert {message for message, _, _ in history.places.values()} == set(history.keys) - history.cancelled
    view = history.shard.view
    assert view.range(keys.BODIES, keys.end_of(keys.BODIES), 10_000) == count_all(view)
    for queue in range(history.count):
        for group in GROUPS:
            offsets = tuple(each.offset for each in lookup.dead_letters(view, group, "t", queue, -1, 10_000))
            assert len(offsets) == lookup.group_queue(view, group, "t", queue).dead_letters
            history.apply(commands.DiscardDeadLetters(group, "t", 1, queue, offsets))
        history.apply(commands.TrimQueue("t", 1, queue, 1 << 40, 10_000))
    assert not lookup.needed_bodies(view, 0, 1)
