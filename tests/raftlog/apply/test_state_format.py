"""A store that an earlier version wrote is brought up to date at start, whenever that is cut short."""

import pytest

from tallymq.raftlog.apply import state_format
from tallymq.raftlog.apply.replica import Replica
from tallymq.raftlog.apply.state_format import bring_up_to_date
from tallymq.raftlog.errors import DirectoryFormatUnknown, LogDamaged, StoreFailed
from tallymq.raftlog.storage.keys import log_mark_key, state_format_key, state_key
from tallymq.raftlog.transport import codec
from tallymq.raftlog.transport.codec import UnknownEntry, encode_entry
from tallymq.raftlog.wal.checkpoint import BEGINNING, decode_mark, encode_mark
from tallymq.txn.model import keys
from tallymq.txn.model.commands import (
    BeginAdd,
    Command,
    Decide,
    Decision,
    DropDeadLetters,
    EnsureQueue,
    Lease,
    LeasedRange,
    NegativeAcknowledge,
    Prepare,
    Publish,
    PutGroup,
    PutNode,
    RaiseRules,
)
from tallymq.txn.model.draft import reading
from tallymq.txn.model.outcomes import (
    DeadLettersDropped,
    Decided,
    DecisionOutcome,
    HalfBatchStored,
    OperationBegun,
    Prepared,
)
from tallymq.txn.model.state import FrameState, HalfState
from tallymq.txn.model.types import Batch, Identity, Role
from tallymq.txn.queries import lookup
from tests.raftlog.raft.memory_log import MemoryLog
from tests.raftlog.snapshot.pair import is_done, started
from tests.support.power_cut_store import PowerCutStore

SHARDS = (0, 3)
NOW_MS = 1_000_000


FORMAT_4 = (
    ("420000000000000002", "9101"),
    ("46000000000000000200000001", "96c3ce00102ca0a170a1789196a370617900009496020000000102020100000001"),
    (
        "48000000000000000200000000",
        "dc00129496020000000102020100a370617900a170a178ce000f4240ce000f59b0c200c400c400000000a00000c2",
    ),
    ("4a0000000370007800000000000f59b0000000000000000200000000", "90"),
    ("510000000370617900000000", "9d010100000000020000c2c2c200"),
    ("55000000000000000200000000", "90"),
    ("5a", "950201010000"),
)
"""What the version before roles stored: a half batch of two records on pay/0, at index 2. Keys without the shard's."""


def history() -> list[Command]:
    """Every kind of thing that refers to a body: on a queue, delayed, in doubt, decided, a dead letter."""
    far = NOW_MS + 60_000
    publish = [
        Publish(Identity(1, sequence, far), "p", "x", (Batch("pay", 0, 1, 2, 0, 0, 1, times),))
        for sequence, times in enumerate(((), (0, NOW_MS + 5_000), ()), 1)
    ]
    prepare = [
        Prepare(Identity(2, number, far), "p", "x", (Batch("pay", 0, 1, 2, 0, 0, 1),), 6_000) for number in (1, 2)
    ]
    decide = Decide("p", "x", "call", (Decision(6, 0, 2, 1, 0b01, 0b10),))
    lease = Lease("bank", "pay", 0, 1, 1, 1_000, 30_000, False)
    bury = NegativeAcknowledge("bank", (LeasedRange("pay", 0, 1, 0, 1),), 0, "no money", True)
    return [
        EnsureQueue("pay", 1, 0, 1, 0, 0),
        PutGroup("bank", 3, 1_000, 10, 100),
        *publish,
        *prepare,
        decide,
        lease,
        bury,
    ]


def old_store() -> tuple[list[tuple[bytes, bytes]], PowerCutStore]:
    """All pairs as they ought to be, and the store without what an earlier version did not write."""
    whole = PowerCutStore()
    bring_up_to_date(whole)
    for shard in SHARDS:
        replica = Replica(shard, whole, MemoryLog())
        for index, command in enumerate(history(), 1):
            bodies = [b""] * len(getattr(command, "batches", ()))
            replica.apply(index, 1, b"".join(encode_entry(NOW_MS, [(command, bodies)])))
        assert lookup.needed_bodies(replica.view, 0, 100) == [3, 4, 5, 6, 7]
    prefixes = tuple(state_key(shard, 0, keys.BODIES) for shard in SHARDS)
    old = [pair for pair in before_lines(whole) if not pair[0].startswith((*prefixes, state_format_key()))]
    assert len(old) == len(whole.pairs()) - 1 - 5 * len(SHARDS)
    return list(whole.pairs()), PowerCutStore(old)


def before_lines(whole: PowerCutStore) -> list[tuple[bytes, bytes]]:
    """The same pairs with the checks as states of formats 1 and 2 had them: by due time alone."""
    lines = tuple(state_key(shard, 0, keys.CHECKS) for shard in SHARDS)
    pairs = []
    for key, value in whole.pairs():
        if key.startswith(lines):
            key = key[: len(lines[0]) - 1] + keys.CHECKS_UNTIL_2 + key[-20:]
        pairs.append((key, value))
    assert pairs != whole.pairs()
    return sorted(pairs)


def test_checks_of_format_2_stand_in_their_groups_line_and_the_counts_stay() -> None:
    whole, _ = old_store()
    older = [pair for pair in before_lines(PowerCutStore(whole)) if pair[0] != state_format_key()]
    store = PowerCutStore([*older, (state_format_key(), (2).to_bytes(4, "little"))])
    bring_up_to_date(store)
    assert store.pairs() == whole
    for shard in SHARDS:
        view = Replica(shard, store, MemoryLog()).view
        assert [(line.producer_group, line.principal) for line in lookup.check_lines(view, None, 9)] == [("p", "x")]
        assert [(half.index, half.batch) for half in lookup.checks_due(view, NOW_MS + 6_000, 9)] == [(7, 0)]


def test_old_state_is_counted_as_if_it_had_been_counted_along() -> None:
    whole, store = old_store()
    bring_up_to_date(store)
    assert store.pairs() == whole


def test_a_start_cut_short_while_counting_is_made_good_by_the_next(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state_format, "_BATCH_PAIRS", 2)
    whole, store = old_store()
    before = store.pairs()
    bring_up_to_date(store)
    batches = 0
    while True:
        cut = store.at_batch(batches)
        if cut.pairs() == whole:
            break
        assert cut.get(state_format_key()) is None
        bring_up_to_date(cut)
        assert cut.pairs() == whole
        batches += 1
    assert batches == 9
    assert store.at_batch(0).pairs() == before


def test_a_store_of_this_version_is_not_read_again() -> None:
    store = PowerCutStore()
    bring_up_to_date(store)
    before = store.pairs()
    store.write = None  # type: ignore[assignment]
    bring_up_to_date(store)
    assert store.pairs() == before


def test_a_store_that_does_not_say_its_format_is_refused_and_left_as_it_was() -> None:
    store = PowerCutStore([(state_format_key(), b"\7")])
    with pytest.raises(LogDamaged, match="does not say of which format"):
        bring_up_to_date(store)
    assert store.pairs() == [(state_format_key(), b"\7")]


def test_a_store_whose_checks_stand_in_lines_is_of_this_format_as_it_is() -> None:
    whole, _ = old_store()
    number = (state_format.STATE_FORMAT_MIN).to_bytes(4, "little")
    before = [(key, number if key == state_format_key() else value) for key, value in whole]
    store = PowerCutStore(before)
    bring_up_to_date(store)
    assert store.pairs() == whole


def test_what_a_store_of_format_4_has_in_doubt_is_alone_and_no_part_of_a_transaction() -> None:
    whole = PowerCutStore()
    bring_up_to_date(whole)
    before = Replica(3, whole, MemoryLog())
    for index in (1, 2):
        before.apply(index, 1, b"".join(encode_entry(NOW_MS, [(EnsureQueue("pay", 1, 0, 1, 0, 0), [])])))
    pairs = dict(whole.pairs()) | {state_key(3, 0, bytes.fromhex(key)): bytes.fromhex(old) for key, old in FORMAT_4}
    store = PowerCutStore(sorted((pairs | {state_format_key(): (4).to_bytes(4, "little")}).items()))
    bring_up_to_date(store)
    assert store.get(state_format_key()) == (state_format.STATE_FORMAT).to_bytes(4, "little")
    replica = Replica(3, store, MemoryLog())
    draft = reading(replica.view)
    half, frame = draft.get(keys.half_key(2, 0), HalfState), draft.get(keys.frame_key(2, 1), FrameState)
    assert half is not None
    assert frame is not None
    assert (half.role, half.coordinator, frame.cross_shard_crc32) == (Role.ALONE, None, 0)
    assert (half.producer_group, half.principal, half.source.reference.count, frame.halves_left) == ("p", "x", 2, 1)
    prepare = Prepare(Identity(2, 1, NOW_MS + 60_000), "p", "x", (Batch("pay", 0, 1, 2, 0, 0, 1),), 6_000)
    decide = Decide("p", "x", "call", (Decision(2, 0, 2, 1, 0b01, 0b10),))
    joined = b"".join(encode_entry(NOW_MS, [(prepare, [b""]), (decide, [])]))
    answers = replica.apply(3, 1, joined)
    # Repeated with the checksum that it had, and decided record by record.
    assert answers == (Prepared((HalfBatchStored(2, 0, 0, 0, 2),), repeated=True), Decided((DecisionOutcome(0, 0),)))


def test_a_store_of_a_later_version_is_refused() -> None:
    store = PowerCutStore([(state_format_key(), (state_format.STATE_FORMAT_MAX + 1).to_bytes(4, "little"))])
    with pytest.raises(DirectoryFormatUnknown, match=f"format {state_format.STATE_FORMAT_MAX + 1}"):
        bring_up_to_date(store)


def test_a_store_that_takes_nothing_is_an_error_and_not_a_standstill() -> None:
    store = PowerCutStore()
    store.stalled = True
    with pytest.raises(StoreFailed):
        bring_up_to_date(store)


def test_a_version_that_does_not_count_refuses_what_was_counted() -> None:
    _, store = old_store()
    older = (1).to_bytes(4, "little") + encode_mark(BEGINNING)[4:-8]
    assert store.write([(log_mark_key(), older)])
    store.flush()
    bring_up_to_date(store)
    for batches in range(20):
        cut = store.at_batch(batches)
        mark, noted = cut.get(log_mark_key()), cut.get(state_format_key())
        assert mark is not None
        assert decode_mark(mark) == BEGINNING
        # That version reads marks of format 1 alone.
        assert (noted is not None) == (int.from_bytes(mark[:4], "little") > 1)
    assert store.get(state_format_key()) is not None


def of_five() -> tuple[PowerCutStore, Replica]:
    """The metadata shard of a cluster with five nodes, as this version and the one before write it."""
    store = PowerCutStore()
    bring_up_to_date(store)
    replica = Replica(0, store, MemoryLog())
    for number in range(1, 6):
        replica.apply(number, 1, entry(PutNode(f"n{number}", f"n{number}:7070", f"n{number}", 7071, "")))
    return store, replica


def entry(command: Command) -> bytes:
    return b"".join(encode_entry(NOW_MS, [(command, [])]))


SIXTH = BeginAdd("n6", "", b"digest", NOW_MS + 60_000, "ops", nodes_max=16)


def test_the_version_before_stops_at_an_entry_that_lets_a_sixth_node_come(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It would pass over how many there may be, and refuse what the other copies do."""
    monkeypatch.setattr(codec, "RULES_VERSION", 8)
    store, replica = of_five()
    before = store.pairs()
    with pytest.raises(UnknownEntry, match="rules 9, this program knows 1 and 8; install the version that the other"):
        replica.apply(6, 1, entry(SIXTH))
    assert (store.pairs(), replica.applied_index) == (before, 5)


def test_the_version_before_opens_a_store_until_a_sixth_node_may_come(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its leaders would take that node's copy of the metadata away."""
    store, replica = of_five()
    assert state_format.format_of(store) == 7
    (begun,) = replica.apply(6, 1, entry(SIXTH))
    assert isinstance(begun, OperationBegun)
    bring_up_to_date(store)
    assert state_format.format_of(store) == 8
    # All that the version before knows.
    monkeypatch.setattr(state_format, "STATE_FORMAT_MAX", 7)
    with pytest.raises(DirectoryFormatUnknown, match="states of format 8"):
        bring_up_to_date(store)


def test_the_version_before_stops_at_an_entry_that_lets_dead_letters_go_and_can_read_what_it_left(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    store = PowerCutStore()
    bring_up_to_date(store)
    replica = Replica(3, store, MemoryLog())
    places = [LeasedRange("pay", 0, 1, 0, 1)]
    said = [
        EnsureQueue("pay", 1, 0, 1, 0, 0),
        PutGroup("g", 1, 30_000, 0, 0),
        Publish(Identity(1, 1, NOW_MS), "p", "x", (Batch("pay", 0, 1, 1, 0, 0, 1),)),
        Lease("g", "pay", 0, 1, 10, 1 << 20, 30_000, start_at_latest=False),
        NegativeAcknowledge("g", tuple(places), 0, "", dead_letter=True),
    ]
    for index, command in enumerate(said, 1):
        bodies = [b""] if isinstance(command, Publish) else []
        replica.apply(index, 1, b"".join(encode_entry(NOW_MS, [(command, bodies)])))
    drop = entry(DropDeadLetters("g", "pay", 1, 0, NOW_MS, 10))
    with monkeypatch.context() as before:
        before.setattr(codec, "RULES_VERSION", 9)
        with pytest.raises(UnknownEntry, match="rules 10, this program knows 1 and 9; install the version that"):
            replica.apply(6, 1, drop)
    assert replica.apply(6, 1, drop) == (DeadLettersDropped(1, 0, complete=True),)
    assert state_format.format_of(store) == 7


def test_a_snapshot_of_a_state_with_more_nodes_marks_the_store_that_it_comes_to() -> None:
    pair = started(5)
    assert pair.a.store.write([state_format.format_pair(8)])
    pair.run(lambda: is_done(pair))
    pair.crash("b", power=True)
    assert state_format.format_of(pair.b.store) == 8
    pair = started(5)
    pair.run(lambda: is_done(pair))
    assert state_format.format_of(pair.b.store) == 7


def test_enabling_refunds_raises_the_format_and_nothing_lowers_it() -> None:
    store, replica = of_five()
    replica.apply(6, 1, entry(RaiseRules(8)))
    assert state_format.format_of(store) == 7
    replica.apply(7, 1, entry(RaiseRules(11)))
    replica.apply(8, 1, entry(SIXTH))
    bring_up_to_date(store)
    assert state_format.format_of(store) == 9


@pytest.mark.parametrize(("sender", "receiver"), [(9, 7), (8, 9)])
def test_a_snapshot_raises_the_format_and_never_lowers_it(sender: int, receiver: int) -> None:
    pair = started(5)
    assert pair.a.store.write([state_format.format_pair(sender)])
    assert pair.b.store.write([state_format.format_pair(receiver)])
    pair.run(lambda: is_done(pair))
    assert state_format.format_of(pair.b.store) == 9
