"""Random histories in which a shard begins to count its usage, and compacts dead letters, while it works."""

from random import Random

import pytest

from tallymq.txn.consumption.dead_letter import runs_of
from tallymq.txn.messages.transaction import DECIDED_KEPT_MS
from tallymq.txn.model import commands as c
from tallymq.txn.model import keys
from tallymq.txn.model.answers import GroupPosition
from tallymq.txn.model.types import Batch, Identity, Request
from tallymq.txn.queries import dead_letters, lookup, quotas
from tests.support.reference_counts import count_all, wrong_usage
from tests.support.view import Shard

RECORDS, TOPIC = 6, "acme/t"


class History:
    def __init__(self, seed):
        self.random, self.shard, self.is_ordered = Random(seed), Shard(), seed % 2 == 1
        self.halves, self.sequence, self.compacted = [], 0, 0
        queue = c.EnsureQueue(TOPIC, 1, 0, 1, 0, 0, 0, self.is_ordered)
        self.shard.apply(c.RaiseVersion(12), queue, c.PutGroup("g", 1, 60_000, 1, 1))

    def some(self, choices):
        return tuple(self.random.choices(choices, k=RECORDS))

    def store(self):
        self.sequence += 1
        now_ms = self.shard.now_ms
        times, hashes = self.some((0, 0, now_ms + 900, now_ms + 5_000)), self.some(range(9)) * self.is_ordered
        batch = Batch(TOPIC, 0, 1, RECORDS, 0, self.random.randint(20, 1_000), 0, times, hashes)
        frame = Identity(1, self.sequence, now_ms + 60_000), "p", "", (batch,)
        if self.random.random() < 0.5:
            self.shard.do(c.PublishOnce(*frame, Request(id=str(self.sequence), fingerprint=b"", window_ms=1_000)))
        else:
            self.shard.do(c.Prepare(*frame, 1_000))
            self.halves.append((self.shard.index, 0, 1, self.sequence))

    def decide(self):
        for half in self.halves[-4:]:
            commit = self.random.getrandbits(RECORDS)
            self.shard.do(c.Decide("p", "", "call", (c.Decision(*half, commit, ~commit & 0b1001),)))

    def cancel(self):
        self.shard.do(c.CancelDelayed(keys.half_part(1, self.sequence) + self.random.randrange(RECORDS).to_bytes(4)))

    def fail(self):
        for run in self.shard.do(c.Lease("g", TOPIC, 0, 1, 20, 1 << 30, 0, False, 4)).runs:
            leased = c.LeasedRange(TOPIC, 0, run.lease, run.first_offset, run.count)
            middle = c.LeasedRange(TOPIC, 0, run.lease, run.first_offset + run.count // 2, 1)
            self.shard.apply(c.Acknowledge("g", (middle,)), c.NegativeAcknowledge("g", (leased,), 0, "r", True))

    def letters(self):
        found = lookup.dead_letters(self.shard.view, "g", TOPIC, 0, -1, 10_000)
        return [(each.offset, each.sequence, each.position, each.time_ms, each.reason) for each in found]

    def remove(self):
        offsets = tuple(letter[0] for letter in self.letters() if self.random.random() < 0.2)
        redrive = c.RedriveDeadLetters("g", TOPIC, 1, 0, offsets, (1,) * len(offsets), 1)
        drop = c.DropDeadLetters("g", TOPIC, 1, 0, self.shard.now_ms, 1)
        self.shard.do(self.random.choice((c.DiscardDeadLetters("g", TOPIC, 1, 0, offsets), redrive, drop)))

    def compact(self):
        """Some runs are left out and some are too long, as in a command that another has overtaken."""
        states, before = dead_letters.stored(self.shard.view, GroupPosition("g", TOPIC, 1, 0), 0, 99), self.letters()
        runs = [run for dead in states for run in runs_of(dead) if self.random.random() < 0.5]
        batches = tuple(Batch(TOPIC, 0, 0, count + (self.random.random() < 0.2), 0, 77, 0) for _, _, count in runs)
        self.shard.do(c.CompactDeadLetters("g", TOPIC, 1, 0, tuple(run[0] for run in runs), batches))
        self.compacted += lookup.is_body_needed(self.shard.view, self.shard.index)
        assert self.letters() == before

    def reset(self):
        queue = lookup.queue(self.shard.view, TOPIC, 0)
        offset = max(queue.next_offset - 9, queue.first_offset)
        self.shard.do(c.ResetQueue("g", 0, TOPIC, 1, 0, offset, self.shard.index, False, 1_000))

    def wait(self):
        self.shard.now_ms += 400
        self.shard.do(c.Expire(1_000))
        self.shard.do(c.TrimQueue(TOPIC, 1, 0, 1 << 30, 2))


@pytest.mark.parametrize("seed", [*range(4), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(4, 100))])
def test_every_stored_byte_counts_once(seed):
    history, checked = History(seed), 0
    shard, view = history.shard, history.shard.view
    weights = {"store": 6, "decide": 4, "cancel": 2, "fail": 4, "remove": 2, "compact": 2, "reset": 1, "wait": 3}
    for number, step in enumerate(history.random.choices([*weights], [*weights.values()], k=200)):
        getattr(history, step)()
        if number < 60:
            assert not view.range(keys.COUNTING, keys.end_of(keys.COUNTING), 1), "an earlier version has no counters"
        elif not quotas.is_counted(view):
            shard.do(c.CountUsage(3))
        else:
            checked += 1
            assert not wrong_usage(view)
    assert checked
    assert history.compacted
    assert view.range(keys.BODIES, keys.end_of(keys.BODIES), 10_000) == count_all(view)
    for half in history.halves:
        shard.do(c.Decide("p", "", "call", (c.Decision(*half, 0, (1 << RECORDS) - 1),)))
    assert shard.do(c.DropQueue(TOPIC, 1, 0, 10_000, 0)).complete
    assert not wrong_usage(view)
    shard.now_ms += 2 * DECIDED_KEPT_MS
    shard.do(c.Expire(10_000))
    assert [key for key, _ in view.range(keys.COUNTING, keys.end_of(keys.COUNTING), 9)] == [keys.COUNTING]
