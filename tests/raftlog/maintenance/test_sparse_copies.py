"""Compaction and erasure of entries in which two topics are mixed, with the real state machine."""

from itertools import count

import pytest
from msgspec.structs import replace

from tallymq.raftlog.errors import BodyDamaged, BodyRemoved
from tallymq.raftlog.maintenance import mark_schedule, marking
from tallymq.raftlog.maintenance.erasure import TOPICS_MAX, ErasureStatus
from tallymq.raftlog.snapshot.export import ShardExport
from tallymq.raftlog.storage.keys import location_key
from tallymq.raftlog.storage.locations import decode_location
from tallymq.raftlog.wal.records import HEADER_BYTES
from tallymq.raftlog.wal.segments import segment_name
from tallymq.raftlog.wal.sparse import SPARSE_START, make_sparse, read_span, reader_of
from tallymq.service.features.backups.pages import PageReader
from tallymq.txn.consumption.group import default_group
from tallymq.txn.model import commands as c
from tallymq.txn.model.types import PURGES_VERSION, TIME_STEPS_VERSION
from tallymq.txn.queries import lookup, references
from tests.raftlog.snapshot.pair import NOW_MS, SHARD, TOPIC, CrashError, Pair2, batch_of, check_equal, is_done
from tests.support.raftlog.reclaiming import (
    JUNK,
    compaction_of,
    flood,
    identity,
    junk_batch,
    on_disk,
    run_passes,
    trim_junk,
)


def erase(node, passes=4):
    compaction = compaction_of(node)
    compaction.erase()
    return run_passes(node, compaction, passes)


@pytest.fixture
def pair():
    return Pair2()


@pytest.mark.parametrize(("version", "is_freed"), [(TIME_STEPS_VERSION, False), (PURGES_VERSION, True)])
def test_a_live_batch_does_not_keep_the_dead_batches_of_its_entry_after_the_upgrade(pair, version, is_freed):
    orders = flood(pair.a, 30, version)
    trim_junk(pair.a)
    run_passes(pair.a, compaction_of(pair.a))
    assert (len(pair.a.log.segments.numbers()) <= 2) == is_freed
    assert pair.crash("a", power=True).bodies() == orders


@pytest.mark.parametrize("is_short", [False, True])
def test_decided_transactions_keep_their_purged_bodies_unless_space_is_short(pair, is_short):
    node = pair.a
    orders = flood(node, 1)
    junk = JUNK * 2_300
    for _ in range(30):
        own = identity(node)
        node.do(c.Prepare(own, "producers", "", (junk_batch(junk),), 60_000), junk)
        node.do(c.Decide("producers", "", "call", (c.Decision(node.applied, 0, 7, own.sequence, 1, 0),)))
    trim_junk(node)
    compaction = compaction_of(node)
    compaction.is_short = is_short
    run_passes(node, compaction)
    assert (len(node.log.segments.numbers()) <= 2) == is_short
    assert pair.crash("a", power=True).bodies() == orders


def test_an_erasure_covers_the_newest_segment_and_the_tail_that_is_kept_for_followers(pair):
    orders = flood(pair.a, 1)
    (junk,) = lookup.browse(pair.a.replica.view, "junk", SHARD, 0, 10)
    trim_junk(pair.a)
    compaction = compaction_of(pair.a)
    compaction.kept_bytes = 1 << 30
    compaction.erase()
    assert not run_passes(pair.a, compaction).unerased_bytes
    assert not on_disk(pair.a, JUNK)
    assert pair.a.bodies() == orders
    with pytest.raises(BodyRemoved):
        pair.a.read(junk.reference)


@pytest.mark.parametrize("limit", [(mark_schedule, "ENTRIES_MAX"), (marking, "REFERENCES_MAX")])
def test_an_erasure_takes_many_scans_and_drops_the_marks_from_before_it(pair, monkeypatch, limit):
    monkeypatch.setattr(*limit, 1)
    # The first scan pauses after it has read the references.
    monkeypatch.setattr(mark_schedule, "SLICES_MIN", 2)
    orders = flood(pair.a)
    compaction = run_passes(pair.a, compaction_of(pair.a), 3)
    assert compaction.has_work
    trim_junk(pair.a)
    compaction.erase()
    assert not run_passes(pair.a, compaction, 40).unerased_bytes
    assert compaction.copier.copied_bytes < 1_000, "no junk was copied on the way"
    assert not on_disk(pair.a, JUNK)
    assert pair.a.bodies() == orders


def test_an_erasure_keeps_all_that_may_be_delivered_and_counts_what_shares_a_batch_with_it(pair):
    node = pair.a
    flood(node, 0)

    def prepare(body, records, roll_back, **fields):
        own = identity(node)
        node.do(c.Prepare(own, "producers", "", (replace(junk_batch(body, records), **fields),), 60_000), body)
        node.do(c.Decide("producers", "", "call", (c.Decision(node.applied, 0, 7, own.sequence, 0, roll_back),)))

    def publish(body, **fields):
        node.do(c.Publish(identity(node), "producers", "", (replace(junk_batch(body), **fields),)), body)

    node.do(c.EnsureQueue("keyed", 3, SHARD, 4, 0, 0, ordered_by_key=True))
    prepare(b"<in doubt>", 1, 0, topic="keyed", key_hashes=(SHARD,))
    publish(b"<held>", topic="keyed", key_hashes=(SHARD,))
    prepare(b"<partly rolled back>", 3, 0b101)
    prepare(b"<rolled back>", 1, 1)
    publish(b"<delayed>", delivery_times_ms=(NOW_MS + 500_000,))
    publish(b"<dead letter>")
    node.do(default_group("bank"))
    (run,) = node.do(c.Lease("bank", "junk", SHARD, 1, 1, 1 << 20, 60_000, start_at_latest=False)).spans
    node.do(c.NegativeAcknowledge("bank", (c.LeasedRange("junk", SHARD, run.lease, 0, 1),), 0, "", dead_letter=True))
    trim_junk(node)
    assert references.count_by_topic(node.replica.view, lambda _: True) == {"keyed": 2, "junk": 3}
    # The second erasure copies sparse copies.
    for _ in range(2):
        compaction = erase(node)
        assert not compaction.unerased_bytes
        assert compaction.copier.unerased_records == {"junk": 2}
        assert not on_disk(node, b"<rolled back>")
        uses = [use for page in references.reference_pages(node.replica.view) for use in page]
        kept = {node.read(reference) for reference, records, _ in uses if records}
        assert {topic for _, _, topic in uses} == {"junk", "keyed"}
        assert kept == {b"<in doubt>", b"<held>", b"<partly rolled back>", b"<delayed>", b"<dead letter>"}


def test_an_erasure_names_only_the_topic_of_the_partly_dead_batch_of_an_entry(pair, monkeypatch):
    monkeypatch.setattr(references, "PAGE", 1)
    node = pair.a
    flood(node, 0)
    own = identity(node)
    node.do(c.Prepare(own, "producers", "", (batch_of(b"orders", 2), junk_batch(JUNK, 2)), 60_000), b"orders", JUNK)
    one_rolled_back = c.Decision(node.applied, 0, 7, own.sequence, 0b01, 0b10)
    one_in_doubt = c.Decision(node.applied, 1, 7, own.sequence, 0b01, 0)
    node.do(c.Decide("producers", "", "call", (one_rolled_back, one_in_doubt)))
    assert dict(erase(node).copier.unerased_records) == {TOPIC: 1}
    trim_junk(node)
    assert dict(erase(node).copier.unerased_records) == {TOPIC: 1, "junk": 1}


@pytest.mark.parametrize("topics", [["known", ""], [f"t{number}" for number in range(TOPICS_MAX + 1)]])
def test_an_erasure_names_no_topic_unless_it_can_name_all(topics):
    assert ErasureStatus.finished(dict.fromkeys(topics, 1)) == ErasureStatus(done=True, unerased_messages=len(topics))


def test_an_entry_with_a_reference_that_the_scan_misses_stays_whole_and_unerased(pair, monkeypatch):
    orders = flood(pair.a, 1)
    monkeypatch.setattr(marking, "reference_pages", lambda view: [next(references.reference_pages(view))[1:]])
    assert erase(pair.a).unerased_bytes
    assert pair.a.bodies() == orders


@pytest.mark.parametrize("moment", ["before", "after"])
@pytest.mark.parametrize("power", [True, False])
@pytest.mark.sample(1, rest="long")
def test_a_crash_at_any_step_of_an_erasure_loses_nothing(moment, power):
    for step in count():
        pair = Pair2(seed=step)
        orders = flood(pair.a, 7)
        trim_junk(pair.a)
        pair.a.flush()
        left = count(step, -1)

        def crash_once_due(operation, left=left):
            if not next(left):
                raise CrashError(operation)

        for part in (pair.a.disk, pair.a.store):
            setattr(part, moment, crash_once_due)
        try:
            erase(pair.a)
        except CrashError:
            assert pair.crash("a", power=power).bodies() == orders
            assert not erase(pair.a).unerased_bytes
            assert pair.crash("a", power=True).bodies() == orders
            assert not on_disk(pair.a, JUNK)
        else:
            break
    assert step > 20


def test_a_backup_in_progress_keeps_its_bodies_and_the_erasure_waits_for_it(pair):
    flood(pair.a)
    export = ShardExport(pair.a.store, pair.a.log, SHARD)
    trim_junk(pair.a)
    compaction = erase(pair.a)
    assert compaction.unerased_bytes
    assert "backup" in compaction.obstacle
    assert [JUNK in export.body(index).data for index in export.body_indexes(0, export.index)] == [True] * 12
    export.close()
    assert not run_passes(pair.a, compaction).unerased_bytes


async def test_a_backup_does_not_reuse_a_chunk_whose_sparse_copies_have_other_batches(pair):
    """Node "b" is like a cluster that was restored to before the deletion."""

    async def fingerprint(node):
        return await PageReader(ShardExport(node.store, node.log, SHARD), pytest.fail).fingerprint(0, 100)

    for node in pair.nodes.values():
        flood(node, 1)
        node.do(c.Publish(identity(node), "producers", "", (batch_of(b"last"),)), b"last")
    assert await fingerprint(pair.a) == await fingerprint(pair.b)
    trim_junk(pair.a)
    for node in pair.nodes.values():
        erase(node)
    assert await fingerprint(pair.a) == await fingerprint(pair.a) != await fingerprint(pair.b)


def test_a_snapshot_carries_sparse_copies(pair):
    flood(pair.a)
    trim_junk(pair.a)
    erase(pair.a)
    pair.a.snapshots.behind("b")
    pair.run(lambda: is_done(pair))
    check_equal(pair)
    assert not on_disk(pair.b, JUNK)


@pytest.mark.parametrize("erased", ["a", "b", "ab"])
def test_whole_and_sparse_copies_repair_each_other_but_raft_never_reads_a_sparse_one(pair, erased):
    for name, node in pair.nodes.items():
        orders = flood(node, 2)
        trim_junk(node)
        if name in erased:
            erase(node)
    reference = lookup.browse(pair.b.replica.view, TOPIC, SHARD, 1, 1)[0].reference
    location = decode_location(pair.b.store.get(location_key(SHARD, reference.index)))
    file = pair.b.disk.files[segment_name(location.segment, pair.b.log.segments.salt(location.segment))]
    file.data[location.offset + HEADER_BYTES + location.prefix_bytes + location.length - 1] ^= 1
    pair.b.snapshots.damaged(reference)
    pair.run(lambda: pair.b.snapshots.repair.repaired_count)
    assert pair.b.bodies() == orders
    assert pair.b.place.sought == [(reference.index, erased == "b")]
    with pytest.raises(BodyDamaged if erased == "a" else IndexError):
        pair.b.log.read_entry(SHARD, reference.index)


def test_damage_to_the_table_is_never_taken_for_a_removal():
    copy = make_sparse(0, b"0123456789", [(2, 3), (8, 1)])
    assert read_span(SPARSE_START, reader_of(copy), (2, 3)) == b"234"
    flipped = [copy[:at] + bytes([copy[at] ^ 2]) + copy[at + 1 :] for at in range(len(copy) - 4)]
    for damaged in (*flipped, bytes(len(copy))):
        with pytest.raises(BodyDamaged) as raised:
            read_span(SPARSE_START, reader_of(damaged), (2, 3))
        assert raised.type is BodyDamaged


def test_an_erasure_leaves_a_full_disk_the_space_that_its_newest_segment_has_reserved(pair):
    node = pair.a
    orders = flood(node, 1)
    node.disk.capacity = node.disk.used_bytes()
    compaction = erase(node)
    assert compaction.obstacle == "free disk space"
    trim_junk(node)
    node.disk.capacity += 1 << 30
    assert not run_passes(node, compaction).unerased_bytes
    assert node.bodies() == orders


def test_a_length_and_the_next_start_are_not_taken_for_a_batch():
    spans = [(0, 3), (5, 1), (3, 5)]
    read = reader_of(make_sparse(0, b"0123456789", spans))
    assert [read_span(SPARSE_START, read, span) for span in spans] == [b"012", b"5", b"34567"]
    with pytest.raises(BodyRemoved):
        read_span(SPARSE_START, read, (1, 3))
