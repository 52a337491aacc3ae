"""No message starves while the load goes on. `SEED=n` replays one load.

New and due messages take turns, and each turn takes at least the first message of its kind. So a message with n others
of its kind before it is leased within 2 * (n + 1) leases. Leases with refunded messages, which go first, do not count.
"""

import os
import random
from dataclasses import dataclass
from math import inf

import pytest

from tallymq.txn.model import bits
from tallymq.txn.model import commands as c
from tallymq.txn.model.types import POSTPONING_VERSION, Batch, Identity
from tallymq.txn.queries import lookup

SEEDS = [int(os.environ["SEED"])] if "SEED" in os.environ else range(24)
ROUNDS = 120
ROUND_MS = 10
LEASE_MS = 30
FATES = ("acknowledge", "fail", "postpone", "release", "reject")


class StarvedError(AssertionError):
    """A message has missed its bound."""


@dataclass
class Message:
    key: int
    is_wanted: bool = True
    """False if the filter skips it, or if it was redriven for another group."""
    is_leased: bool = False
    is_refunded: bool = False
    due_ms: int = 0
    leases_left: float = inf


class Load:
    """Publishes more than its consumer handles, and checks after each lease that no message has missed its bound."""

    def __init__(self, one_queue, seed, **options):
        self.random = random.Random(seed)
        self.is_ordered = seed % 2 == 1
        self.is_filtered = seed % 3 == 0
        self.shard = one_queue(ordered=self.is_ordered, **options)
        self.shard.apply(*(c.PutGroup(group, 10_000, LEASE_MS, 1, 20) for group in ("g", "other")))
        self.weights = [self.random.choice((1, 5, 20)) for _ in range(3)] + [1, 1]
        self.unfinished: dict[int, Message] = {}
        self.keys: list[int] = []
        self.abandoned: list[tuple[int, Message]] = []

    def run(self):
        for _ in range(ROUNDS):
            self.publish()
            self.pass_time()
            self.set_bounds()
            self.handle(self.lease())
            if self.random.random() < 0.1:
                self.redrive(self.random.choice(("g", "other")))

    def publish(self):
        busy_keys = self.random.choices(range(12), k=self.random.randint(0, 4))
        quiet_key = 100 + len(self.keys)
        self.shard.publish(*busy_keys, quiet_key)
        for key in (*busy_keys, quiet_key):
            self.append(Message(key, is_wanted=not self.is_filtered or self.random.random() < 0.6))

    def append(self, message):
        if message.is_wanted:
            self.unfinished[len(self.keys)] = message
        self.keys.append(message.key)

    def pass_time(self):
        self.shard.now_ms += ROUND_MS
        self.shard.do(c.Expire(1_000))
        while self.abandoned and self.abandoned[0][0] <= self.shard.now_ms:
            _, message = self.abandoned.pop(0)
            message.is_leased = False
            message.is_refunded = True

    def leasable(self):
        """Return the messages that are due, and whose keys allow it, by offset."""
        found = {}
        locked = set()
        for offset, message in self.unfinished.items():
            if not message.is_leased and message.due_ms <= self.shard.now_ms and message.key not in locked:
                found[offset] = message
            if self.is_ordered:
                locked.add(message.key)
        return found

    def cursor(self):
        return 0 if self.shard.position is None else self.shard.position.next_offset

    def set_bounds(self):
        """The bound holds from any moment on, so each round may tighten it."""
        cursor = self.cursor()
        leasable = self.leasable()
        due_count = sum(offset < cursor for offset in leasable)
        for offset, message in leasable.items():
            before = due_count - 1 if offset < cursor else offset - cursor
            message.leases_left = min(message.leases_left, 2 * (before + 1))

    def command(self):
        records_max = self.random.choice((1, 2, 5))
        record_bytes_max = self.random.choice((15, 10_000, 10_000))
        limits = ("g", "t", 0, 1, records_max, record_bytes_max, LEASE_MS, False)
        options = {"key_records_max": self.random.choice((1, 4)), "refund_expired": True, "reserves_tokens": True}
        if not self.is_filtered:
            return c.Lease(*limits, **options)
        offsets = range(self.cursor(), len(self.keys))[:20]
        skipped = sum(1 << number for number, offset in enumerate(offsets) if offset not in self.unfinished)
        window = {"first_offset": offsets.start, "count": len(offsets), "skipped": bits.pack(skipped)}
        return c.FilteredLease(*limits, **options, topic_id=1, **window)

    def lease(self):
        """Lease, count that against the messages that were left waiting, and return a range for each offset."""
        ranges = {
            offset: c.LeasedRange("t", 0, run.lease, offset, 1)
            for run in self.shard.do(self.command()).spans
            for offset in range(run.first_offset, run.first_offset + run.count)
        }
        is_counted = not any(self.unfinished[offset].is_refunded for offset in ranges)
        for offset in ranges:
            self.unfinished[offset] = Message(self.keys[offset], is_leased=True)
        for offset, message in self.unfinished.items():
            message.leases_left -= is_counted
            if message.leases_left == 0:
                raise StarvedError(f"offset {offset} still waits, with the cursor at {self.cursor()}")
        return ranges

    def handle(self, ranges):
        if self.random.random() < 0.04:
            self.abandoned += [(self.shard.now_ms + LEASE_MS, self.unfinished[offset]) for offset in ranges]
            return
        stopped_keys = set()
        for offset, leased in sorted(ranges.items()):
            message = self.unfinished[offset]
            message.is_leased = False
            if message.key not in stopped_keys:
                self.settle(leased, message)
            if self.is_ordered and offset in self.unfinished:
                # The broker has revoked the rest of this key's run.
                stopped_keys.add(message.key)

    def settle(self, leased, message):
        (fate,) = self.random.choices(FATES, self.weights)
        delay_ms = self.random.choice((1, 1, 50))
        command = {
            "acknowledge": c.Acknowledge("g", (leased,)),
            "fail": c.NegativeAcknowledge("g", (leased,), delay_ms, "failed", dead_letter=False),
            "postpone": c.Release("g", (leased,), delay_ms),
            "release": c.Release("g", (leased,)),
            "reject": c.NegativeAcknowledge("g", (leased,), 0, "rejected", dead_letter=True),
        }[fate]
        assert self.shard.do(command).results == (None,)
        if fate in ("acknowledge", "reject"):
            del self.unfinished[leased.first_offset]
        elif fate == "release":
            message.is_refunded = True
        else:
            message.due_ms = self.shard.now_ms + delay_ms

    def redrive(self, group):
        if group == "other":
            for run in self.shard.do(c.Lease(group, "t", 0, 1, 2, 10_000, LEASE_MS, False)).spans:
                leased = c.LeasedRange("t", 0, run.lease, run.first_offset, run.count)
                self.shard.do(c.NegativeAcknowledge(group, (leased,), 0, "rejected", dead_letter=True))
        for letter in lookup.dead_letters(self.shard.view, group, "t", 0, after_offset=-1, limit=3):
            key = self.keys[letter.offset]
            key_hashes = (key,) if self.is_ordered else ()
            self.shard.do(c.RedriveDeadLetters(group, "t", 1, 0, (letter.offset,), key_hashes, self.shard.index))
            self.append(Message(key, is_wanted=group == "g"))
        assert self.shard.info.next_offset == len(self.keys)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.sample(6, rest="long")
def test_each_message_is_leased_within_its_bound_under_endless_load(one_queue, seed):
    load = Load(one_queue, seed)
    load.run()
    assert len(load.leasable()) > 10, "the load has kept messages waiting to the end"


@pytest.mark.parametrize("seed", range(4))
def test_the_rule_before_the_upgrade_starves_new_messages(one_queue, seed):
    with pytest.raises(StarvedError):
        Load(one_queue, seed, version=POSTPONING_VERSION).run()


def test_before_the_upgrade_a_lease_goes_on_after_released_messages_that_fit_in_part(one_queue):
    """Replicas of 0.7.0 apply the same entry, and lease these offsets."""
    shard = one_queue(version=POSTPONING_VERSION)
    shard.publish(0)
    shard.do(c.Release("g", tuple(shard.lease().values()), delay_ms=10))
    large = Batch("t", 0, 1, count=3, start=0, length=12_000, crc32c=0)
    shard.do(c.Publish(Identity(2, 1, shard.now_ms), "p", "", (large,)))
    (run,) = shard.do(c.Lease("g", "t", 0, 1, 3, 12_000, 1_000, False)).spans
    shard.do(c.Release("g", (c.LeasedRange("t", 0, run.lease, run.first_offset, run.count),)))
    shard.now_ms += 10
    assert list(shard.lease()) == [1, 2, 0]


def after_a_turn_of_due_messages(one_queue):
    """Return a shard with the due offsets 2 and 3, new ones from 4 on, and the ranges of the leased offsets 0 and 1."""
    shard = one_queue()
    shard.publish(*range(8))
    shard.do(c.Release("g", tuple(shard.lease(4).values()), delay_ms=1))
    shard.now_ms += 1
    return shard, shard.lease(2, refund_expired=True)


def test_released_messages_go_first_and_do_not_use_up_the_turn_of_new_ones(one_queue):
    shard, leased = after_a_turn_of_due_messages(one_queue)
    shard.do(c.Release("g", tuple(leased.values())))
    assert list(shard.lease(1)) == [0]
    assert list(shard.lease(2)) == [1, 4]
    assert list(shard.lease(2)) == [2, 3]


def test_a_suspect_is_leased_alone_in_the_turn_of_new_messages(one_queue):
    shard, _ = after_a_turn_of_due_messages(one_queue)
    shard.now_ms += 1_000
    shard.do(c.Expire(100))
    assert list(shard.lease(5)) == [0]


def test_due_messages_go_first_unless_they_have_kept_new_ones_waiting(one_queue):
    shard = one_queue()
    shard.publish(0, 1)
    shard.do(c.Release("g", tuple(shard.lease(2).values()), delay_ms=1))
    shard.now_ms += 1
    assert list(shard.lease(1)) == [0]
    shard.publish(2)
    assert list(shard.lease(1)) == [1]
    assert list(shard.lease(1)) == [2]


@pytest.mark.parametrize("in_a_row", [1, 5, 100])
def test_runs_of_busy_keys_do_not_delay_a_quiet_key(one_queue, in_a_row):
    """Thirty keys have 3,000 messages. Without runs, each lease would scan 1,024 and take one of each key."""
    shard = one_queue(ordered=True)
    for start in range(0, 3_000, 500):
        shard.publish(*(number // in_a_row % 30 for number in range(start, start + 500)))
    shard.publish(99)
    handled_count = 0
    while 3_000 not in (leased := shard.lease(42, key_records_max=16, reserves_tokens=True)):
        handled_count += len(leased)
        shard.do(c.Acknowledge("g", tuple(leased.values())))
    assert handled_count <= 3 * 42
