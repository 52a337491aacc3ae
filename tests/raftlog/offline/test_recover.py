"""Recovering and restoring real data directories, whose logs the tests write themselves."""

import os
import shutil
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from itertools import count

import pytest

from tallymq.raftlog.apply.state_format import STATE_FORMAT_MAX, format_of, format_pair
from tallymq.raftlog.errors import BodyDamaged, DirectoryRefused, LogDamaged
from tallymq.raftlog.node.opening import close, open_node
from tallymq.raftlog.node.shard_builder import wall_ms
from tallymq.raftlog.offline.epoch import begin_epoch, holds, new_epoch
from tallymq.raftlog.offline.storage import checkpoint, replica_of, sync, write
from tallymq.raftlog.offline.survivor import open_remains
from tallymq.raftlog.settings import Member
from tallymq.raftlog.storage.epoch_file import read_epoch
from tallymq.raftlog.storage.rocks import RocksStore
from tallymq.raftlog.transport.codec import encode_entry
from tallymq.raftlog.wal.high_mark import HIGH_MARK_FILE
from tallymq.raftlog.wal.log import NodeLog
from tallymq.raftlog.wal.records import BLOCK_BYTES, Kind
from tallymq.raftlog.wal.sparse import SPARSE_START, make_sparse
from tallymq.txn.model.commands import Barrier, CreateTopic, EnsureQueue, Publish, PutLayout, TrimQueue
from tallymq.txn.model.layout import Layout
from tallymq.txn.queries import lookup
from tallymq.txn.queries.epoch import epoch_of
from tests.raftlog.node.traffic import (
    QUEUES,
    TOPIC,
    RecordingListener,
    batch_of,
    body_of,
    digest,
    identity_of,
    publish,
    running,
    settings_for,
    stored,
)
from tests.support.damage import flip, newest_segment, zero_second_half
from tests.support.ports import free_port
from tests.support.waiting import until

pytestmark = pytest.mark.sample(1, rest="long")

DAY_MS = 86_400_000


@pytest.fixture
def nodes(tmp_path):
    members = [Member(name, "127.0.0.1", free_port()) for name in ("n1", "n2", "n3")]
    return [settings_for(tmp_path, member.node, members, segment_bytes=1 << 20) for member in members]


@pytest.fixture
def history():
    """For each shard, an entry that creates its queue, and then one for each of the messages 0 to 9."""

    def entries(shard):
        topic = [(CreateTopic(TOPIC, tuple(range(QUEUES)), 0, 0), ())] if shard == 0 else []
        yield [*topic, (EnsureQueue(TOPIC, 1, shard, QUEUES, 0, 0), ())]
        for number in range(10):
            yield [(Publish(identity_of(number), "", "", (batch_of(shard, body_of(number)),)), (body_of(number),))]

    return [[encode_entry(wall_ms(), entry) for entry in entries(shard)] for shard in range(QUEUES)]


def fill(settings, history, messages, *, unapplied=2, last_term=1):
    """Write a data directory with so many messages on each shard. A shard with 0 has no replica."""
    opened = open_node(settings)
    for shard, number in enumerate(messages):
        entries = history[shard][: number + 1] if number else []
        for index, payload in enumerate(entries, 1):
            opened.log.append_entry(shard, index, last_term if index == len(entries) else 1, payload)
        sync(opened.log)
        replica = replica_of(opened.log, opened.store, shard)
        for index in range(1, len(entries) + 1 - unapplied):
            replica.apply(index, 1, opened.log.read_entry(shard, index))
    checkpoint(opened.log, opened.store)
    close(opened)


def recover(settings, *others):
    with open_remains(settings, [other.data_directory for other in others]) as remains:
        return remains.recover()[0]


async def assert_serves(settings, messages):
    async with running(settings) as host:
        await until(lambda: all(shard.is_leader for shard in host.shards.values()))
        for shard, number in zip(host.shards.values(), messages, strict=True):
            assert list(stored(shard).values()) == [body_of(each) for each in range(number)]
            assert 0 < epoch_of(shard.view) == read_epoch(settings.data_directory).epoch < shard.term
        await publish(host.shards[0], messages[0])


async def test_a_survivor_serves_its_whole_log_alone_and_can_be_recovered_again(nodes, history):
    fill(nodes[0], history, [5, 3, 0, 1])
    first = recover(nodes[0])
    await assert_serves(nodes[0], [5, 3, 0, 1])
    assert recover(nodes[0]) > first
    await assert_serves(nodes[0], [6, 3, 0, 1])


def test_a_recovery_ends_at_the_newest_format_among_the_survivors(nodes, history):
    fill(nodes[0], history, [1, 1, 1, 1])
    fill(nodes[1], history, [1, 5, 1, 1])
    opened = open_node(nodes[1])
    write(opened.store, [format_pair(STATE_FORMAT_MAX - 1)])
    checkpoint(opened.log, opened.store)
    close(opened)
    recover(nodes[0], nodes[1])
    opened = open_node(nodes[0])
    found = format_of(opened.store)
    close(opened)
    assert found == STATE_FORMAT_MAX - 1


async def test_added_shards_are_recovered_with_or_without_a_replica(nodes, history):
    settings = replace(nodes[0], shard_count=2)
    history[0][3] = encode_entry(wall_ms(), [(PutLayout(Layout(shard_count=4), ()), ())])
    fill(settings, history, [3, 1, 5])
    with open_remains(settings) as remains:
        assert [each.last_index for each in remains.shards] == [4, 2, 6, 0]
        remains.recover()
    await assert_serves(settings, [2, 1, 5, 0])


def test_inspecting_shows_the_unapplied_log_without_applying_it(nodes, history):
    fill(nodes[0], history, [1, 3, 0, 1])
    with open_remains(nodes[0]) as remains:
        assert [(each.last_index, each.topics) for each in remains.shards] == [(n, [TOPIC]) for n in (2, 4, 0, 2)]
        assert remains.peers == list(nodes[0].peers)
    opened = open_node(nodes[0])
    applied = replica_of(opened.log, opened.store, 0).applied_index
    close(opened)
    assert (applied, opened.start.epoch) == (0, 0)


@pytest.mark.parametrize("applied", [0, 11], ids=["the store is behind", "the store is ahead"])
async def test_a_single_node_whose_log_lost_its_end_starts_only_after_a_recovery(tmp_path, history, applied):
    settings = settings_for(tmp_path, segment_bytes=1 << 20)
    fill(settings, history, [3, 0, 0, 0])
    opened = open_node(settings)
    for index, payload in enumerate(history[1], 1):
        opened.log.append_entry(1, index, 1, payload)
        sync(opened.log)
    replica = replica_of(opened.log, opened.store, 1)
    for index in range(1, applied + 1):
        replica.apply(index, 1, opened.log.read_entry(1, index))
    close(opened)
    zero_second_half(newest_segment(settings.data_directory))
    with pytest.raises(LogDamaged, match=r"lost its end.*`tallymqd recover`"):
        open_node(settings)
    if applied:
        with pytest.raises(LogDamaged, match="--discard-damaged"):
            recover(settings)
        with open_remains(settings, discard_damaged=True) as remains:
            remains.recover()
        close(open_node(settings))
    else:
        with open_remains(settings) as remains:
            assert remains.shards[1].last_index == 5
        with pytest.raises(LogDamaged, match="an earlier start found it too short"):
            open_node(settings)
        recover(settings)
        await assert_serves(settings, [3, 4, 0, 0])


async def test_a_damaged_log_is_discarded_only_on_request(nodes, history):
    fill(nodes[0], history, [3, 0, 0, 0])
    opened = open_node(nodes[0])
    for index, payload in enumerate(history[1], 1):
        opened.log.append_entry(1, index, 1, payload)
        sync(opened.log)
    close(opened)
    flip(nodes[0].data_directory, 1, Kind.ENTRY)
    with pytest.raises(LogDamaged, match=r"nothing was changed\. Recover another .* --discard-damaged"):
        recover(nodes[0])
    with open_remains(nodes[0], discard_damaged=True) as remains:
        remains.recover()
    await assert_serves(nodes[0], [3, 9, 0, 0])


def cut_unused_space(folder):
    os.truncate(newest_segment(folder), newest_segment(folder).stat().st_size - BLOCK_BYTES)


def flip_last_entry(folder):
    flip(folder, 1, Kind.ENTRY)


def fill_and_damage(settings, history, damage):
    """Write 3 messages on shard 0, and 10 that are never applied on shard 1. Then damage the log, as after a kill."""
    fill(settings, history, [3, 0, 0, 0])
    opened = open_node(settings)
    for index, payload in enumerate(history[1], 1):
        opened.log.append_entry(1, index, 1, payload)
        sync(opened.log)
    mark = settings.data_directory / "log" / HIGH_MARK_FILE
    before_closing = mark.read_bytes()
    close(opened)
    mark.write_bytes(before_closing)
    damage(settings.data_directory)


def start_and_stop(settings):
    opened = open_node(settings)
    assert opened.log.shard_state(1).last_index == 0
    checkpoint(opened.log, opened.store)
    close(opened)


@pytest.mark.parametrize("is_merged", [False, True], ids=["alone", "merged"])
@pytest.mark.parametrize(("damage", "readable"), [(cut_unused_space, 10), (flip_last_entry, 9)])
async def test_starts_that_reset_a_replica_take_nothing_from_a_recovery(nodes, history, damage, readable, is_merged):
    damaged, stale = nodes[:2]
    fill_and_damage(damaged, history, damage)
    start_and_stop(damaged)
    start_and_stop(damaged)
    if damage is cut_unused_space:
        # A second reset finds an empty log.
        newest_segment(damaged.data_directory).unlink()
        start_and_stop(damaged)
    with open_remains(damaged) as remains:
        assert [each.last_index for each in remains.shards] == [4, readable + 1, 0, 0]
    start_and_stop(damaged)
    if is_merged:
        fill(stale, history, [1, 2, 0, 0])
    survivor, *others = [stale, damaged] if is_merged else [damaged]
    recover(survivor, *others)
    await assert_serves(survivor, [3, readable, 0, 0])


def test_dropped_entries_count_as_far_as_they_are_still_readable(nodes, history):
    fill_and_damage(nodes[0], history, cut_unused_space)
    start_and_stop(nodes[0])
    flip_last_entry(nodes[0].data_directory)
    with open_remains(nodes[0]) as remains:
        assert remains.shards[1].last_index == 10


@pytest.mark.parametrize(("term", "applied", "messages"), [(1, 0, 10), (1, 2, 10), (2, 0, 2), (2, 3, 2)])
async def test_dropped_entries_yield_only_to_a_later_history(nodes, history, term, applied, messages):
    fill_and_damage(nodes[0], history, cut_unused_space)
    opened = open_node(nodes[0])
    for index, payload in enumerate(history[1][:3], 1):
        opened.log.append_entry(1, index, term, payload)
    sync(opened.log)
    replica = replica_of(opened.log, opened.store, 1)
    for index in range(1, applied + 1):
        replica.apply(index, term, opened.log.read_entry(1, index))
    checkpoint(opened.log, opened.store)
    close(opened)
    recover(nodes[0])
    await assert_serves(nodes[0], [3, messages, 0, 0])


async def test_a_directory_that_lost_applied_bodies_is_named_and_can_be_left_out(nodes, history):
    fill(nodes[0], history, [3, 2, 0, 0])
    fill(nodes[1], history, [3, 9, 0, 0], unapplied=0)
    flip_last_entry(nodes[1].data_directory)
    with pytest.raises(BodyDamaged, match=r"of n2 cannot be merged.*again without it"):
        recover(nodes[0], nodes[1])
    recover(nodes[0])
    await assert_serves(nodes[0], [3, 2, 0, 0])


@pytest.mark.parametrize(("entries", "lacking"), [(3, 2), (4, 1)], ids=["trim lost", "trim in the log"])
def test_messages_that_a_sparse_repair_lacks_are_reported(nodes, history, entries, lacking):
    history[1][4] = encode_entry(wall_ms(), [(TrimQueue(TOPIC, 1, 1, 1, 1), ())])
    fill(nodes[0], history, [1, entries, 1, 1], unapplied=entries - 3)
    opened = open_node(nodes[0])
    for run in lookup.browse(replica_of(opened.log, opened.store, 1).view, TOPIC, 1, 0, 3):
        index = run.reference.index
        kept = [(run.reference.start, run.reference.length)] if run.first_offset == 2 else []
        sparse = make_sparse(0, opened.log.read_entry(1, index), kept)
        copy = opened.log.append_body_copy(1, index, 1, SPARSE_START, sparse)
        sync(opened.log)
        write(opened.store, [copy.pair()])
    checkpoint(opened.log, opened.store)
    close(opened)
    with open_remains(nodes[0]) as remains:
        (line,) = remains.recover()[1].lines()
    assert line.startswith(f"Topic {TOPIC} lacks the bodies of {lacking} messages")


async def test_each_shard_comes_from_its_most_recent_replica(nodes, history):
    fill(nodes[0], history, [2, 9, 0, 5])
    fill(nodes[1], history, [8, 0, 7, 4], last_term=2)
    recover(nodes[0], nodes[1])
    await assert_serves(nodes[0], [8, 9, 7, 4])


def test_directories_of_another_epoch_or_cluster_or_without_data_are_refused(nodes, history):
    own, later, foreign = nodes[0], nodes[1], replace(nodes[2], cluster="other")
    with pytest.raises(DirectoryRefused, match="not the data directory"):
        recover(own)
    assert not own.data_directory.exists()
    fill(own, history, [])
    fill(later, history, [1])
    fill(foreign, history, [1])
    recover(later)
    for others, error in (([], "has no data"), ([later], "different epochs"), ([foreign], "cluster 'other'")):
        with pytest.raises(DirectoryRefused, match=error):
            recover(own, *others)
    assert not read_epoch(own.data_directory).unfinished


def test_an_implausible_epoch_is_refused(nodes, history):
    fill(nodes[0], history, [5])
    opened = open_node(nodes[0], offline=True)
    for epoch in (0, wall_ms() // 1_000, wall_ms() * 10):
        with pytest.raises(DirectoryRefused, match="Unix milliseconds"):
            begin_epoch(opened, nodes[0], epoch)
    close(opened)


def test_epochs_keep_rising_after_one_that_was_ahead_of_the_clock():
    now_ms = wall_ms()
    previous = now_ms + DAY_MS
    soon = new_epoch(now_ms - 1_000, previous)
    assert previous < soon < new_epoch(now_ms - DAY_MS, previous)


def test_epochs_return_to_the_clock():
    now_ms = wall_ms()
    assert new_epoch(now_ms - 3 * DAY_MS, previous=now_ms - 2 * DAY_MS) <= wall_ms()


def test_a_survivor_whose_unapplied_entries_are_ahead_of_the_clock_is_recovered(nodes, history):
    ahead_ms = wall_ms() + DAY_MS
    history[0][5] = encode_entry(ahead_ms, [(Barrier(), ())])
    fill(nodes[0], history, [5])
    assert recover(nodes[0]) > ahead_ms


async def test_an_old_member_that_reaches_the_survivor_stops_for_good(nodes, history):
    old, survivor, listener = nodes[0], nodes[2], RecordingListener()
    for settings in (old, survivor):
        fill(settings, history, [3])
    recover(survivor)
    async with running(survivor) as host, running(old, listener):
        await until(lambda: listener.reasons)
        assert not host.connected_peers()
    with pytest.raises(DirectoryRefused, match="earlier epoch: node n3"):
        open_node(old)


@pytest.mark.long
@pytest.mark.parametrize("replication_factor", [1, 5])
async def test_nodes_that_begin_an_epoch_separately_form_one_cluster(nodes, history, replication_factor):
    nodes = [replace(settings, replication_factor=replication_factor) for settings in nodes]
    epoch = new_epoch(0)
    for settings in nodes:
        fill(settings, history, [3] * QUEUES)
        for _ in range(2):
            opened = open_node(settings, offline=True)
            begin_epoch(opened, settings, epoch)
            close(opened)
    async with AsyncExitStack() as stack:
        hosts = [await stack.enter_async_context(running(settings)) for settings in nodes]
        for number in range(QUEUES):
            held = [host.shards[number] for host in hosts if stored(host.shards[number])]
            assert len(held) == sum(holds(settings, number) for settings in nodes)
            await until(lambda held=held: any(shard.is_leader for shard in held))
            assert len(set(map(digest, held))) == 1


def crash_images(settings, other, monkeypatch, *, keeps_writes):
    """Recover, and return copies of the directory as a kill before each write, flush or sync would leave it."""
    images, numbers, flush = [], count(), RocksStore.flush

    def copy_before(owner, name):
        method = getattr(owner, name)

        def copying(self, *arguments):
            if keeps_writes and owner is RocksStore:
                flush(self)
            images.append(settings.data_directory.with_name(f"image-{next(numbers)}"))
            copy_at_rest(settings.data_directory, images[-1])
            return method(self, *arguments)

        patch.setattr(owner, name, copying)

    with open_remains(settings, [other.data_directory]) as remains, monkeypatch.context() as patch:
        copy_before(RocksStore, "write" if keeps_writes else "flush")
        copy_before(NodeLog, "sync")
        remains.recover()
    return images


def copy_at_rest(folder, target):
    """Copy a directory, again if RocksDB compacted meanwhile."""

    def files():
        return sorted((each.name, each.stat().st_size) for each in os.scandir(folder / "state"))

    for _ in range(100):
        with suppress(OSError):
            before = files()
            shutil.copytree(folder, target)
            if files() == before:
                return
        shutil.rmtree(target, ignore_errors=True)
    pytest.fail("the store never came to rest")


@pytest.mark.parametrize(
    "keeps_writes", [pytest.param(False, marks=pytest.mark.long), pytest.param(True, marks=pytest.mark.soak)]
)
async def test_a_recovery_that_is_killed_at_any_step_blocks_a_start_and_can_be_repeated(
    nodes, history, monkeypatch, keeps_writes
):
    fill(nodes[0], history, [2, 9, 0, 0])
    fill(nodes[1], history, [8, 3, 0, 0])
    # The reset drops the last two entries of shard 1, which the recovery must return to the log.
    close(open_node(nodes[0]))
    newest_segment(nodes[0].data_directory).unlink()
    close(open_node(nodes[0]))
    images = crash_images(nodes[0], nodes[1], monkeypatch, keeps_writes=keeps_writes)
    assert len(images) >= 7
    for image in images:
        settings = replace(nodes[0], data_directory=image)
        with pytest.raises(DirectoryRefused, match="`tallymqd recover` has not finished"):
            open_node(settings)
        recover(settings, nodes[1])
        await assert_serves(settings, [8, 9, 0, 0])
