"""Mirroring between state machines, without a network: storing once, key order, restores and group positions."""

from copy import deepcopy
from functools import partial
from itertools import permutations
from random import Random

import pytest
from msgspec.structs import replace

from tallymq.txn.consumption.group import default_group
from tallymq.txn.messages.copies import position_of
from tallymq.txn.model import commands as c
from tallymq.txn.model import jumps, keys
from tallymq.txn.model.draft import Draft, reading
from tallymq.txn.model.mirror import Checkpoint, Copy, Origin
from tallymq.txn.model.outcomes import Done, Rejection
from tallymq.txn.model.state import EpochState
from tallymq.txn.model.types import Identity
from tallymq.txn.queries import lookup, mirror_groups, mirror_stream
from tests.support.txn.commands import batch
from tests.support.view import Shard

pytestmark = pytest.mark.sample(1, rest="long")


class Site(Shard):
    """A key-ordered topic with one stream. A message is (instance, sequence), and its instance is also its key."""

    def __init__(self, name):
        super().__init__()
        self.name, self.queue_count = name, 1
        self.apply(default_group("g"), c.EnsureQueue("t", 1, 0, 1, 0, 0, ordered_by_key=True, groups=("g",)))

    def grow(self):
        self.queue_count *= 2
        for queue in reversed(range(self.queue_count)):
            self.do(c.EnsureQueue("t", 1, queue, 1, 0, 0, 0, True, grown_count=self.queue_count, groups=("g",)))

    def publish(self, key, sequence, after_ms=1):
        self.now_ms += after_ms
        self.do(c.Publish(Identity(key, sequence, self.now_ms), "", "", (batch(key),)))

    def step(self, step_ms):
        command = c.StepTime(self.now_ms, self.now_ms + step_ms)
        self.now_ms += step_ms
        self.do(command)

    def stream(self):
        return mirror_stream.stream_of(reading(self.view), "t", 1, 0)

    def position(self, source):
        return position_of(reading(self.view), 1, 0, source.name)

    def read(self, source, limit=100):
        position, draft = self.position(source), reading(source.view)
        ends, missed = mirror_stream.resume(draft, source.stream(), position.checkpoints, source.now_ms)
        copies = []
        for span in mirror_stream.spans_after(draft, source.stream(), ends, limit):
            ends[span.queue] = replace(ends[span.queue], offset=span.end_offset, visible_time_ms=span.visible_ms)
            if span.is_copied:
                origin = Origin(source.name, span.queue, span.end_offset, span.visible_ms)
                copies.append(Copy(origin, span.entry.source.instance, span.entry.source.sequence, 0))
        batches = tuple(batch(each.instance) for each in copies)
        return c.StoreCopies("t", 1, 0, source.name, position.version, (*ends.values(),), missed, batches, (*copies,))

    def pull(self, source, limit=100):
        command = self.read(source, limit)
        assert self.do(command) == Done()
        finished = mirror_groups.finished(reading(source.view), source.stream(), "g", source.name, command.checkpoints)
        by_origin = {each.site: each for each in finished}
        for number, queue in self.stream().items():
            while advance := mirror_groups.advance_command(
                reading(self.view), queue, number, "g", self.name, by_origin
            ):
                self.do(advance)

    def lease(self, queue=0):
        return self.do(c.Lease("g", "t", queue, 1, 1, 100, 60_000, False)).spans

    def consume(self, queue=0):
        spans = self.lease(queue)
        for span in spans:
            self.do(c.Acknowledge("g", (c.LeasedRange("t", queue, span.lease, span.first_offset, span.count),)))
        return spans

    def messages(self, *, unfinished=False):
        starts = {
            q: lookup.group_queue(self.view, "g", "t", q).floor_offset if unfinished else 0 for q in self.stream()
        }
        return ids(span for queue, start in starts.items() for span in lookup.browse(self.view, "t", queue, start, 999))


def ids(spans):
    return [(span.instance, span.sequence) for span in spans]


def pull_all(sites):
    for target, source in permutations(sites, 2):
        target.pull(source)


@pytest.fixture
def sites():
    paris, tokyo = Site("paris"), Site("tokyo")
    paris.publish(1, 1)
    paris.publish(1, 2)
    return paris, tokyo


def test_a_page_that_two_leaders_have_read_is_stored_once(sites):
    paris, tokyo = sites
    assert tokyo.apply(tokyo.read(paris), tokyo.read(paris)) == (Done(), Rejection.MIRROR_POSITION_CHANGED)
    assert tokyo.messages() == paris.messages()


@pytest.mark.parametrize("published_since", [0, 1, 2, 3])
@pytest.mark.parametrize("has_grown", [False, True])
def test_a_restored_source_is_continued_and_what_it_lost_is_not_skipped(sites, published_since, has_grown):
    paris, tokyo = sites
    restored = deepcopy(paris)
    if has_grown:
        paris.grow()
    paris.publish(1, 3)
    paris.publish(1, 4)
    tokyo.pull(paris)
    for number in range(published_since):
        restored.publish(1, 5 + number, after_ms=100)
    tokyo.pull(restored)
    restored.publish(1, 5 + published_since, after_ms=100)
    while restored.consume():
        tokyo.pull(restored)
    assert tokyo.messages() == [(1, sequence) for sequence in range(1, 6 + published_since)]
    assert {(1, 3), (1, 4)} <= set(tokyo.messages(unfinished=True))


def test_messages_that_retention_deleted_unread_are_counted(sites):
    paris, tokyo = sites
    tokyo.pull(paris, limit=1)
    paris.publish(1, 3)
    while paris.consume():
        paris.do(c.TrimQueue("t", 1, 0, 2, 10))
    tokyo.pull(paris)
    assert (tokyo.messages(), tokyo.position(paris).missed) == ([(1, 1), (1, 3)], 1)


def test_a_leased_message_is_not_finished(sites):
    paris, tokyo = sites
    paris.consume()
    paris.lease()
    tokyo.pull(paris)
    assert tokyo.messages(unfinished=True) == [(1, 2)]


@pytest.mark.parametrize("is_copy", [False, True])
def test_only_a_message_that_was_published_after_a_time_counts_as_finished_after_it(sites, is_copy):
    paris, tokyo = sites
    active, standby = (tokyo, paris) if is_copy else (paris, tokyo)
    time_ms = paris.now_ms

    def has_finished_after():
        pull_all(sites)
        own = standby.position(active).checkpoints
        finished = mirror_groups.finished(reading(active.view), active.stream(), "g", active.name, own)
        by_origin = {each.site: each for each in finished}
        queue = standby.stream()[0]
        return mirror_groups.has_finished_after(reading(standby.view), queue, 0, standby.name, by_origin, time_ms)

    # The copies arrive after that time.
    tokyo.now_ms = time_ms + 100
    pull_all(sites)
    list(iter(active.consume, ()))
    assert not has_finished_after()
    paris.publish(1, 3)
    assert not has_finished_after()
    active.consume()
    assert has_finished_after()


def test_a_mirror_does_not_undo_a_reset(sites):
    paris, tokyo = sites
    while paris.consume():
        tokyo.pull(paris)
    tokyo.do(c.ResetQueue("g", 0, "t", 1, 0, 0, tokyo.now_ms, False, 10))
    tokyo.do(c.AdvanceGroup("g", "t", 1, 0, 0, 0, 2))
    tokyo.pull(paris)
    assert tokyo.messages(unfinished=True) == [(1, 1), (1, 2)]


def test_a_reset_also_covers_older_messages_that_arrive_after_it(sites):
    """The promoted database may lack their effects, although the source has finished them."""
    paris, tokyo = sites
    list(iter(paris.consume, ()))
    tokyo.now_ms = paris.now_ms + 100
    tokyo.do(c.ResetQueue("g", 0, "t", 1, 0, 0, tokyo.now_ms, False, 10))
    tokyo.now_ms += 100
    tokyo.pull(paris)
    assert tokyo.messages(unfinished=True) == [(1, 1), (1, 2)]


@pytest.mark.parametrize(("is_copy", "entries_max"), [(False, 100), (True, 100), (False, 1)])
def test_a_message_that_was_sent_back_is_unfinished_until_its_retry_is(sites, monkeypatch, is_copy, entries_max):
    monkeypatch.setattr(mirror_groups, "ENTRIES_MAX", entries_max)
    paris, tokyo = sites
    paris.publish(1, 3)
    tokyo.pull(paris)
    active, standby = (tokyo, paris) if is_copy else (paris, tokyo)
    for failed, committed in ((1, 2), (3, 4)):
        active.do(c.SendBack("g", "t", 1, 0, failed, 10))
        active.do(c.CommitOffset("g", "t", 1, 0, committed))
        active.now_ms += 10
        active.do(c.Expire(100))
        standby.pull(active)
        assert standby.messages(unfinished=True)[-2:] == [(1, 2), (1, 3)]
    active.do(c.CommitOffset("g", "t", 1, 0, 5))
    standby.pull(active)
    assert standby.messages(unfinished=True) == []


def test_a_restored_site_follows_the_group_that_failed_over(sites):
    paris, tokyo = sites
    restored = deepcopy(paris)
    paris.publish(1, 3)
    tokyo.pull(paris)
    restored.publish(1, 4, after_ms=100)
    tokyo.pull(restored)
    list(iter(tokyo.consume, ()))
    restored.pull(tokyo)
    assert restored.messages(unfinished=True) == []


def test_a_restore_is_noticed_after_retention_has_passed_the_checkpoint(sites):
    paris, tokyo = sites
    restored = deepcopy(paris)
    paris.publish(1, 3)
    tokyo.pull(paris)
    draft = Draft(restored.view, 0, 0, metadata_shard=False)
    draft.put(keys.EPOCH, EpochState(paris.now_ms + 1))
    restored.view.fold(draft.effects())
    restored.publish(1, 4, after_ms=100)
    restored.publish(1, 5)
    list(iter(restored.consume, ()))
    restored.do(c.TrimQueue("t", 1, 0, 3, 10))
    tokyo.pull(restored)
    assert tokyo.messages(unfinished=True)[-2:] == [(1, 3), (1, 5)]


@pytest.mark.parametrize("is_copy", [False, True])
def test_a_step_back_of_the_origin_finishes_no_message(sites, is_copy):
    paris, tokyo = sites
    paris.step(60_000)
    paris.publish(1, 3)
    paris.step(-60_000)
    paris.publish(2, 4)
    tokyo.pull(paris)
    active, standby = (tokyo, paris) if is_copy else (paris, tokyo)
    active.consume()
    active.consume()
    standby.pull(active)
    assert ids(standby.consume()) == [(1, 3)]
    standby.pull(active)
    assert standby.messages(unfinished=True) == [(2, 4)]


@pytest.mark.parametrize("is_failback", [False, True])
def test_a_step_back_of_a_grown_origin_finishes_no_message_of_its_other_queues(is_failback):
    paris, tokyo, lima = Site("paris"), Site("tokyo"), Site("lima")
    paris.grow()
    paris.step(60_000)
    paris.publish(0, 1)
    tokyo.pull(paris)
    paris.step(-60_000)
    for key in range(4):
        paris.publish(key, 2)
    tokyo.pull(paris)
    lima.pull(paris)
    standby = paris if is_failback else lima
    if is_failback:
        # As if version 0.4.0 had stored the copies.
        draft = Draft(tokyo.view, 0, 0, metadata_shard=False)
        draft.put(keys.mirror_position_key(1, 0, "paris"), replace(tokyo.position(paris), disorder=None))
        tokyo.view.fold(draft.effects())
    standby.pull(tokyo)
    assert len(standby.messages(unfinished=True)) == 5

    list(iter(tokyo.consume, ()))
    paris.publish(0, 3, after_ms=120_000)
    pull_all((tokyo, paris, lima))
    assert standby.messages(unfinished=True) == [(0, 3)]


def test_a_step_back_of_the_active_site_finishes_no_copy():
    paris, tokyo = Site("paris"), Site("tokyo")
    tokyo.step(60_000)
    tokyo.publish(2, 1)
    tokyo.step(-60_000)
    paris.publish(1, 1)
    pull_all((tokyo, paris))
    assert (1, 1) in paris.messages(unfinished=True)


def test_a_key_that_moves_after_a_step_back_is_copied_in_order():
    paris, tokyo = Site("paris"), Site("tokyo")
    paris.step(60_000)
    for key in range(4):
        paris.publish(key, 1)
    paris.step(-60_000)
    paris.grow()
    for key in range(4):
        paris.publish(key, 2)
    tokyo.pull(paris)
    assert [sequence for _, sequence in tokyo.messages()] == [1] * 4 + [2] * 4


def test_a_restored_source_is_continued_from_a_checkpoint_that_is_ahead(sites):
    paris, tokyo = sites
    restored = deepcopy(paris)
    paris.step(60_000)
    paris.publish(1, 3)
    tokyo.pull(paris)
    draft = Draft(restored.view, 0, 0, metadata_shard=False)
    draft.put(keys.EPOCH, EpochState(restored.now_ms + 1))
    restored.view.fold(draft.effects())
    restored.publish(1, 4)
    tokyo.pull(restored)
    assert tokyo.messages() == [(1, sequence) for sequence in range(1, 5)]


def test_a_dropped_queue_leaves_no_position(sites):
    paris, tokyo = sites
    tokyo.pull(paris)
    tokyo.do(c.DropQueue("t", 1, 0, 100))
    assert not [key for key, _ in tokyo.view.items() if key.startswith((keys.MIRROR_POSITIONS, keys.BODIES))]


@pytest.mark.parametrize("seed", range(6))
def test_a_group_that_moves_between_growing_sites_gets_everything_in_order(seed):
    random, sites = Random(seed), [Site(name) for name in "abc"]
    published, inbox, tokens, active = [], {}, {}, sites[0]

    def consume(queue):
        spans = active.consume(queue)
        for span in spans:
            assert span.lease > tokens.get(span.instance, 0)
            tokens[span.instance] = span.lease
        inbox.update(dict.fromkeys(ids(spans)))
        return spans

    pull_all(sites)
    for step in range(150):
        site, choice = random.choice(sites), random.random()
        if choice < 0.3:
            published.append((10 * sites.index(site) + random.randrange(4), step))
            site.publish(*published[-1], after_ms=random.randrange(2))
        elif choice < 0.6:
            Site.pull(*random.sample(sites, 2), limit=random.randint(1, 6))
        elif choice < 0.93:
            consume(random.randrange(active.queue_count))
        elif choice < 0.96 and site.queue_count < 4:
            site.grow()
        else:
            active, site.now_ms = site, max(each.now_ms for each in sites) + 1
    pull_all(sites)
    for queue in range(active.queue_count):
        list(iter(partial(consume, queue), ()))
    pull_all(sites)
    assert sorted(inbox, key=lambda message: message[0]) == sorted(published)
    for site in sites:
        assert (sorted(site.messages()), site.messages(unfinished=True)) == (sorted(published), [])


@pytest.mark.sample(3)
@pytest.mark.parametrize("seed", range(200))
def test_no_site_skips_an_unhandled_message_whatever_the_clocks_do(seed):
    random = Random(seed)
    sites = [Site(name) for name in "abc"]
    active = sites[0]
    handled = set()
    for step in range(100):
        site = random.choice(sites)
        match random.choices(["publish", "pull", "consume", "step", "grow", "move"], [8, 8, 5, 3, 1, 1]):
            case ["publish"]:
                site.publish(10 * sites.index(site) + random.randrange(4), step, after_ms=random.choice([0, 1, 700]))
            case ["pull"]:
                site.pull(random.choice([each for each in sites if each is not site]), limit=random.randint(1, 6))
                assert set(site.messages()) - set(site.messages(unfinished=True)) <= handled
            case ["consume"]:
                handled.update(ids(active.consume(random.randrange(active.queue_count))))
            case ["step"]:
                site.now_ms += 1
                site.step(-2_000 if jumps.undoable_ms(reading(site.view), site.now_ms) else 2_000)
            case ["grow"] if site.queue_count < 4:
                site.grow()
            case ["move"]:
                active = site


def idle_time_ms(source, checkpoint):
    return mirror_stream.with_idle_time(
        reading(source.view), source.stream()[0], checkpoint, source.now_ms
    ).idle_time_ms


def test_the_idle_time_advances_once_a_period():
    paris = Site("paris")
    checkpoint = Checkpoint(0, 0, idle_time_ms=paris.now_ms)
    paris.now_ms += mirror_stream.IDLE_PERIOD_MS - 1
    assert idle_time_ms(paris, checkpoint) == checkpoint.idle_time_ms
    paris.now_ms += 1
    assert idle_time_ms(paris, checkpoint) == paris.now_ms


def test_a_queue_with_an_unread_message_is_not_idle(sites):
    paris, _ = sites
    assert idle_time_ms(paris, Checkpoint(0, 1, idle_time_ms=paris.now_ms)) == 0


def test_a_queue_with_a_held_message_is_not_idle():
    paris = Site("paris")
    queue = replace(paris.stream()[0], held=1)
    assert mirror_stream.with_idle_time(reading(paris.view), queue, Checkpoint(0, 0), paris.now_ms).idle_time_ms == 0


def test_a_delayed_message_ends_the_idle_time_once_it_is_due():
    paris = Site("paris")
    due_ms = paris.now_ms + 1_000
    delayed = replace(batch(1), delivery_times_ms=(due_ms,))
    paris.do(c.Publish(Identity(1, 1, paris.now_ms), "", "", (delayed,)))
    assert idle_time_ms(paris, Checkpoint(0, 0)) == paris.now_ms
    paris.now_ms = due_ms + 1
    assert idle_time_ms(paris, Checkpoint(0, 0)) == 0
