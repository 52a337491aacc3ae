"""A store's format version is checked at startup, and raised when a new feature is first used."""

import pytest

from tallymq.raftlog.apply import state_format
from tallymq.raftlog.apply.replica import Replica
from tallymq.raftlog.apply.state_format import check_format
from tallymq.raftlog.errors import DirectoryFormatUnknown, LogDamaged, StoreFailed
from tallymq.raftlog.storage.keys import state_format_key
from tallymq.raftlog.transport import codec
from tallymq.raftlog.transport.codec import UnknownEntry, encode_entry
from tallymq.txn.model.commands import (
    BeginAdd,
    Command,
    DropDeadLetters,
    EnsureQueue,
    Lease,
    LeasedRange,
    NegativeAcknowledge,
    Publish,
    PutGroup,
    PutNode,
    RaiseVersion,
)
from tallymq.txn.model.outcomes import (
    DeadLettersDropped,
    OperationBegun,
)
from tallymq.txn.model.types import Batch, Identity
from tests.raftlog.raft.memory_log import MemoryLog
from tests.raftlog.snapshot.pair import is_done, started
from tests.support.power_cut_store import PowerCutStore

NOW_MS = 1_000_000


@pytest.mark.parametrize("number", [1, 2, 6])
def test_an_older_format_is_rejected_and_left_unchanged(number: int) -> None:
    store, _ = of_five()
    assert store.write([(state_format_key(), None) if number == 1 else state_format.format_pair(number)])
    before = store.pairs()
    with pytest.raises(DirectoryFormatUnknown, match=f"format {number}, this version of TallyMQ needs 7 or later"):
        check_format(store)
    assert store.pairs() == before


def test_a_store_of_this_version_is_not_read_again() -> None:
    store = PowerCutStore()
    check_format(store)
    before = store.pairs()
    store.write = None  # type: ignore[assignment]
    check_format(store)
    assert store.pairs() == before


def test_a_store_that_does_not_say_its_format_is_refused_and_left_as_it_was() -> None:
    store = PowerCutStore([(state_format_key(), b"\7")])
    with pytest.raises(LogDamaged, match="format version is malformed"):
        check_format(store)
    assert store.pairs() == [(state_format_key(), b"\7")]


def test_a_store_of_a_later_version_is_refused() -> None:
    store = PowerCutStore([(state_format_key(), (state_format.STATE_FORMAT_MAX + 1).to_bytes(4, "little"))])
    with pytest.raises(DirectoryFormatUnknown, match=f"format {state_format.STATE_FORMAT_MAX + 1}"):
        check_format(store)


def test_a_store_that_rejects_writes_gives_an_error_instead_of_hanging() -> None:
    store = PowerCutStore()
    store.stalled = True
    with pytest.raises(StoreFailed):
        check_format(store)


def of_five() -> tuple[PowerCutStore, Replica]:
    """The metadata shard of a five-node cluster, as both this version and the previous one write it."""
    store = PowerCutStore()
    check_format(store)
    replica = Replica(0, store, MemoryLog())
    for number in range(1, 6):
        replica.apply(number, 1, entry(PutNode(f"n{number}", f"n{number}:7070", f"n{number}", 7071, "")))
    return store, replica


def entry(command: Command) -> bytes:
    return b"".join(encode_entry(NOW_MS, [(command, [])]))


SIXTH = BeginAdd("n6", "", b"digest", NOW_MS + 60_000, "ops", nodes_max=16)


def test_the_previous_version_stops_at_an_entry_that_allows_a_sixth_node(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The previous version would ignore the node limit, and reject commands that the other replicas apply."""
    monkeypatch.setattr(codec, "STATE_MACHINE_VERSION", 8)
    store, replica = of_five()
    before = store.pairs()
    with pytest.raises(UnknownEntry, match="version 9, this node supports 2 and 8; install the version that the other"):
        replica.apply(6, 1, entry(SIXTH))
    assert (store.pairs(), replica.applied_index) == (before, 5)


def test_the_previous_version_opens_a_store_until_a_sixth_node_is_allowed(monkeypatch: pytest.MonkeyPatch) -> None:
    """That version's leaders would remove the sixth node's metadata replica."""
    store, replica = of_five()
    assert state_format.format_of(store) == 7
    (begun,) = replica.apply(6, 1, entry(SIXTH))
    assert isinstance(begun, OperationBegun)
    check_format(store)
    assert state_format.format_of(store) == 8
    # The newest format that the previous version supports.
    monkeypatch.setattr(state_format, "STATE_FORMAT_MAX", 7)
    with pytest.raises(DirectoryFormatUnknown, match="states of format 8"):
        check_format(store)


def test_the_previous_version_stops_at_a_dead_letter_deletion_and_can_read_its_store(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    store = PowerCutStore()
    check_format(store)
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
        before.setattr(codec, "STATE_MACHINE_VERSION", 9)
        with pytest.raises(UnknownEntry, match="version 10, this node supports 2 and 9; install the version that"):
            replica.apply(6, 1, drop)
    assert replica.apply(6, 1, drop) == (DeadLettersDropped(1, 0, complete=True),)
    assert state_format.format_of(store) == 7


def test_a_snapshot_with_a_raised_node_limit_marks_the_receiving_store() -> None:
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
    replica.apply(6, 1, entry(RaiseVersion(8)))
    assert state_format.format_of(store) == 7
    replica.apply(7, 1, entry(RaiseVersion(11)))
    replica.apply(8, 1, entry(SIXTH))
    check_format(store)
    assert state_format.format_of(store) == 9


@pytest.mark.parametrize(("sender", "receiver"), [(9, 7), (8, 9)])
def test_a_snapshot_raises_the_format_and_never_lowers_it(sender: int, receiver: int) -> None:
    pair = started(5)
    assert pair.a.store.write([state_format.format_pair(sender)])
    assert pair.b.store.write([state_format.format_pair(receiver)])
    pair.run(lambda: is_done(pair))
    assert state_format.format_of(pair.b.store) == 9


@pytest.mark.parametrize(
    ("version", "number"), [(12, 10), (13, 11), (16, 14), (17, 15), (18, 16), (19, 17), (20, 18), (21, 19)]
)
def test_a_version_raises_the_format_beyond_what_the_release_before_it_opens(monkeypatch, version, number) -> None:
    store, replica = of_five()
    replica.apply(6, 1, entry(RaiseVersion(version)))
    replica.apply(7, 1, entry(RaiseVersion(11)))
    assert state_format.format_of(store) == number
    monkeypatch.setattr(state_format, "STATE_FORMAT_MAX", number - 1)
    with pytest.raises(DirectoryFormatUnknown, match=f"format {number}"):
        check_format(store)
