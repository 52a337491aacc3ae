"""A snapshot rebuilds a follower byte for byte despite link and node failures, and always leaves one whole state."""

from dataclasses import replace

import pytest

from tallymq.raftlog.apply.state_format import STATE_FORMAT_MAX, STATE_FORMAT_MIN
from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.snapshot import receiver
from tallymq.raftlog.snapshot.messages import Ack, BodyChunk, Chunk, Ending, Envelope, Installed, Offer, Refused, Resume
from tallymq.raftlog.snapshot.receiver import Phase
from tallymq.raftlog.snapshot.shard_snapshots import SnapshotSettings
from tallymq.raftlog.storage.keys import location_key
from tests.raftlog.snapshot.pair import SETTINGS, SHARD, TERM, Pair2, check_equal, fill, is_done, revived, started

pytestmark = pytest.mark.sample(1, rest="long")


def test_a_wiped_follower_gets_the_state_and_every_body_byte_for_byte() -> None:
    pair = started()
    pair.run(lambda: is_done(pair))
    check_equal(pair)
    assert len(pair.a.bodies()) > 20
    assert pair.a.place.done == [("b", pair.a.applied)]
    assert pair.a.log.flushes.pins == 0
    state = pair.b.log.shard_state(SHARD)
    assert (state.generation, state.configuration) == (1, b"members at %d" % pair.a.applied)
    assert (state.term, state.voted_for) == (0, ""), "term and vote are not copied from the leader"
    assert (pair.b.place.restored_to, pair.b.installed) == ([pair.a.applied], 1)


def test_an_installed_snapshot_survives_a_power_cut_and_the_log_continues() -> None:
    pair = started()
    pair.run(lambda: is_done(pair))
    pair.crash("b", power=True)
    check_equal(pair)
    fill(pair.a, 5, first=100)
    for index in range(pair.b.applied + 1, pair.a.applied + 1):
        payload = pair.a.log.read_entry(SHARD, index)
        pair.b.log.append_entry(SHARD, index, 9, [payload])
        pair.b.sync()
        pair.b.replica.apply(index, 9, payload)
    assert pair.b.state() == pair.a.state()
    pair.b.flush()
    pair.crash("b", power=True)
    assert pair.b.state() == pair.a.state()
    assert pair.b.bodies() == pair.a.bodies()


def test_message_size_and_bytes_in_flight_are_bounded() -> None:
    pair = started(80)
    worst = 0

    def done() -> bool:
        nonlocal worst
        flying = sum(len(frame) for source, _, frame in pair.queue if source == "a")
        worst = max(worst, flying)
        return is_done(pair)

    pair.run(done)
    assert worst <= 2 * SETTINGS.window_bytes
    sizes = [len(message.pairs) for _, message in pair.sent if isinstance(message, Chunk)]
    assert len(sizes) > 10


def test_a_snapshot_keeps_to_the_rate_it_is_given() -> None:
    settings = SnapshotSettings(
        bytes_per_s=20_000, message_bytes=1_000, window_bytes=8_000, retry_ms=500, patience_ms=60_000
    )
    pair = started(40, settings)
    begun_ms = pair.now_ms
    pair.run(lambda: is_done(pair), steps=10_000)
    took_s = (pair.now_ms - begun_ms) / 1000
    assert pair.a.snapshots.sender.sent_bytes / took_s <= 20_000 * 1.1


def test_the_leader_keeps_applying_while_it_sends_a_consistent_snapshot() -> None:
    pair = started(40)
    pair.run(lambda: any(isinstance(message, Chunk) for _, message in pair.sent))
    assert pair.a.log.flushes.pins == 1, "a segment that is being read is not deleted"
    index, state = pair.a.applied, pair.a.state()
    fill(pair.a, 20, first=200)
    pair.run(lambda: is_done(pair))
    assert (pair.b.applied, pair.b.state()) == (index, state)
    assert pair.a.state() != state


@pytest.mark.parametrize("after", [1, 4, 9, 14])
def test_after_a_lost_link_only_what_is_missing_is_sent(after: int) -> None:
    pair = started(60)
    pair.run(lambda: sum(isinstance(message, Ack) for _, message in pair.sent) >= after)
    stage = pair.b.snapshots.receiver.stage
    assert stage is not None
    pair.cut()
    for _ in range(10):
        pair.step()
    pair.heal()
    marked = len(pair.sent)
    pair.run(lambda: is_done(pair))
    check_equal(pair)
    again = [message for _, message in pair.sent[marked:]]
    wants = [message for message in again if isinstance(message, Resume)]
    assert wants[0].bodies_after >= stage.bodies_after
    assert wants[0].pairs_after >= stage.pairs_after
    resent = [body.index for message in again if isinstance(message, Chunk) for body in message.bodies]
    assert all(index > stage.bodies_after for index in resent)


def test_a_reconnect_repeats_the_offer_to_a_member_that_was_added_later() -> None:
    """Links identify nodes by name, but the ID of a member that was added later has a numeric suffix."""
    pair = started(60)
    pair.run(lambda: any(isinstance(message, Chunk) for _, message in pair.sent))
    sending = pair.a.snapshots.sender._sending
    assert sending is not None
    sending.peer = "b+57"
    marked = len(pair.sent)
    pair.a.snapshots.connected("b")
    assert [type(message) for _, message in pair.sent[marked:]] == [Offer]


def test_a_former_leader_does_not_repeat_its_offer_after_a_reconnect() -> None:
    """It would send in a term that another node leads, and the follower would see two leaders."""
    pair = started(60)
    pair.run(lambda: any(isinstance(message, Chunk) for _, message in pair.sent))
    pair.cut()
    pair.a.place.is_leader = False
    pair.a.place.term += 1
    marked = len(pair.sent)
    pair.heal()
    assert not [message for _, message in pair.sent[marked:] if isinstance(message, Offer)]


@pytest.mark.parametrize("power", [False, True])
@pytest.mark.parametrize("after", [2, 8, 16])
def test_a_restarted_follower_resumes_from_its_flushed_progress(after: int, power: bool) -> None:
    pair = started(60)
    pair.run(lambda: sum(isinstance(message, Ack) for _, message in pair.sent) >= after)
    pair.b.flush()
    stage = pair.b.snapshots.receiver.stage
    assert stage is not None
    old = pair.b.state()
    pair.crash("b", power=power)
    assert pair.b.snapshots.receiver.stage is not None
    assert pair.b.state() == old, "a stage is not the state"
    pair.heal()
    marked = len(pair.sent)
    pair.run(lambda: is_done(pair))
    check_equal(pair)
    wants = [message for _, message in pair.sent[marked:] if isinstance(message, Resume)]
    assert wants[0].bodies_after >= stage.bodies_after > 0


@pytest.mark.parametrize("after", [2, 8, 16])
def test_a_new_source_resumes_a_transfer_of_the_same_state(after: int) -> None:
    pair = started(60)
    pair.a.flush()
    pair.run(lambda: sum(isinstance(message, Ack) for _, message in pair.sent) >= after)
    stage = pair.b.snapshots.receiver.stage
    assert stage is not None
    pair.crash("a", power=True)
    pair.a.snapshots.behind("b")
    marked = len(pair.sent)
    pair.run(lambda: is_done(pair))
    check_equal(pair)
    resent = [body.index for _, m in pair.sent[marked:] if isinstance(m, Chunk) for body in m.bodies]
    assert all(index > stage.bodies_after for index in resent)


def test_a_later_snapshot_keeps_the_bodies_that_came_with_an_earlier_one() -> None:
    pair = started(60)
    pair.a.flush()
    pair.run(lambda: any(isinstance(m, Chunk) and m.pairs for _, m in pair.sent))
    had = pair.b.snapshots.receiver.stage
    assert had is not None
    pair.run(lambda: (pair.b.snapshots.receiver.stage or had).pairs_after > b"")
    pair.crash("a", power=False)
    fill(pair.a, 10, first=300)
    pair.a.snapshots.behind("b")
    marked = len(pair.sent)
    pair.run(lambda: is_done(pair))
    check_equal(pair)
    resent = [body.index for _, m in pair.sent[marked:] if isinstance(m, Chunk) for body in m.bodies]
    assert min(resent) > had.index


def test_entries_after_the_base_stay_if_the_entry_at_the_base_has_its_term() -> None:
    for term_at_base, stays in ((None, True), (1, False)):
        pair = started(12)
        index = pair.a.applied
        pair.run(lambda p=pair: any(isinstance(message, Offer) for _, message in p.sent))
        for number in range(1, index + 3):
            real = pair.a.log.term_at(SHARD, number) if number <= index else 9
            term = real if number != index or term_at_base is None else term_at_base
            assert term is not None
            pair.b.log.append_entry(SHARD, number, term, [b"whatever"])
        pair.b.sync()
        pair.run(lambda p=pair: is_done(p))
        for _ in range(2):
            assert pair.b.log.shard_state(SHARD).last_index == (index + 2 if stays else index)
            assert pair.b.log.shard_state(SHARD).last_term == (9 if stays else pair.a.log.term_at(SHARD, index))
            pair.crash("b", power=True)


def test_a_snapshot_at_or_below_the_applied_index_is_not_installed() -> None:
    pair = started(10)
    pair.run(lambda: is_done(pair))
    pair.a.place.done.clear()
    pair.a.snapshots.behind("b")
    marked = len(pair.sent)
    pair.run(lambda: bool(pair.a.place.done))
    assert pair.a.place.done == [("b", pair.a.applied)]
    assert [type(message) for _, message in pair.sent[marked:]] == [Offer, Installed]
    assert pair.b.replica.generation == 1


def test_a_later_generation_replaces_the_one_before() -> None:
    pair = started(10)
    pair.run(lambda: is_done(pair))
    fill(pair.a, 20, first=50)
    pair.a.place.done.clear()
    pair.a.snapshots.behind("b")
    pair.run(lambda: is_done(pair))
    check_equal(pair)
    assert pair.b.replica.generation == 2
    pair.crash("b", power=True)
    check_equal(pair)


def test_a_reelected_leader_restarts_its_earlier_transfer() -> None:
    """Raft requests a snapshot only once per term, so a transfer from an earlier term must not satisfy it."""
    pair = started(60)
    pair.run(lambda: any(isinstance(message, Chunk) for _, message in pair.sent))
    pair.a.place.term += 1
    pair.a.snapshots.behind("b")
    pair.run(lambda: is_done(pair))
    check_equal(pair)


def test_a_leader_of_an_older_term_is_refused() -> None:
    pair = started(10)
    pair.b.place.term = TERM + 1
    for _ in range(30):
        pair.step()
    assert pair.b.snapshots.receiver.stage is None
    assert not any(isinstance(message, Resume) for _, message in pair.sent)


def test_a_state_of_another_format_is_refused() -> None:
    pair = Pair2()
    for state_format in (STATE_FORMAT_MIN - 1, STATE_FORMAT_MAX + 1):
        pair.b.snapshots.received("a", Envelope(SHARD, "a", "b", TERM, Offer(1, 50, 2, state_format=state_format)))
    assert [message for _, message in pair.sent] == [Refused(1), Refused(1)]
    assert pair.b.snapshots.receiver.stage is None


def test_a_state_in_the_previous_format_is_installed_unchanged() -> None:
    pair = Pair2()
    pair.b.snapshots.received("a", Envelope(SHARD, "a", "b", TERM, Offer(1, 50, 2, state_format=STATE_FORMAT_MIN)))
    assert [message for _, message in pair.sent] == [Resume(1)]


def test_a_deposed_leader_stops_sending_and_releases_its_resources() -> None:
    pair = started(40)
    pair.run(lambda: any(isinstance(message, Chunk) for _, message in pair.sent))
    pair.a.place.is_leader = False
    pair.step()
    marked = sum(source == "a" for source, _ in pair.sent)
    for _ in range(50):
        pair.step()
    assert sum(source == "a" for source, _ in pair.sent) == marked
    assert pair.a.snapshots.sender.retain_after() == 0
    assert pair.a.log.flushes.pins == 0
    assert pair.a.place.done == []


def test_a_silent_follower_times_out() -> None:
    pair = started(10)
    pair.cut()
    pair.run(lambda: bool(pair.a.place.done))
    assert pair.a.place.done == [("b", 0)]
    assert pair.a.snapshots.sender.retain_after() == 0


def test_a_stalled_follower_store_only_delays_the_transfer() -> None:
    pair = started(40)
    pair.run(lambda: any(isinstance(message, Chunk) for _, message in pair.sent))
    pair.b.store.stalled = True
    for _ in range(60):
        pair.step()
    assert pair.b.applied == 0
    pair.b.store.stalled = False
    pair.run(lambda: is_done(pair))
    check_equal(pair)


def test_a_body_that_the_sender_cannot_read_does_not_stop_the_snapshot() -> None:
    pair = Pair2()
    fill(pair.a, 30)
    damaged = pair.a.applied - 3
    value = pair.a.log.read_entry(SHARD, damaged)
    for content in pair.a.disk.files.values():
        at = content.data.find(value)
        if at >= 0:
            content.data[at + len(value) - 1] ^= 1
    pair.a.snapshots.behind("b")
    pair.run(lambda: is_done(pair))
    assert pair.b.state() == pair.a.state()
    assert pair.a.snapshots.sender.damaged_bodies == 1
    with pytest.raises(BodyDamaged):
        pair.b.log.read_slice(SHARD, damaged, 10, 10)


HOSTILE = {
    "a body above the snapshot": lambda index: Chunk(1, 1, bodies=(body(index + 1, 1),)),
    "a body of a later term": lambda index: Chunk(1, 1, bodies=(body(1, 99),)),
    "a body that fails its checksum": lambda index: Chunk(1, 1, bodies=(body(1, 1, crc32c=5),)),
    "a part that does not follow": lambda index: Chunk(1, 1, bodies=(body(1, 1, offset=2, total=4),)),
    "an ending in the middle of a body": None,
    "an ending that adds up to something else": lambda index: Ending(1, 1, 0, bytes(32)),
}


def body(index: int, term: int, crc32c: int = 0, offset: int = 0, total: int = 1) -> BodyChunk:
    return BodyChunk(index, term, 0, total, offset, b"x", crc32c)


@pytest.mark.parametrize("name", HOSTILE)
def test_invalid_data_discards_the_snapshot_and_changes_nothing(name: str) -> None:
    pair = Pair2()
    fill(pair.a, 8)
    old = pair.b.state()
    said: list[object] = [Offer(1, 50, 2)]
    make = HOSTILE[name]
    if make is None:
        said += [Chunk(1, 1, bodies=(body(1, 1, total=4),)), Ending(1, 2, 0, bytes(32))]
    else:
        said.append(make(50))
    for message in said:
        pair.b.snapshots.received("a", Envelope(SHARD, "a", "b", TERM, message))  # type: ignore[arg-type]
        pair.b.sync()
        pair.b.snapshots.tick()
    pair.run(lambda: not pair.b.surplus())
    assert any(isinstance(message, Refused) for _, message in pair.sent)
    assert (pair.b.state(), pair.b.applied, pair.b.replica.generation) == (old, 0, 0)
    assert pair.b.store.get(location_key(SHARD, 1)) is None


def test_messages_for_another_member_or_shard_are_dropped() -> None:
    pair = Pair2()
    for shard, source, target in ((SHARD, "a", "b+7"), (SHARD, "a+3", "b"), (SHARD + 1, "a", "b")):
        pair.b.snapshots.received("a", Envelope(shard, source, target, TERM, Offer(1, 50, 2)))
    assert pair.sent == []
    assert pair.b.snapshots.receiver.stage is None


def test_the_sender_starts_from_an_existing_base() -> None:
    """A leader whose log starts with a snapshot serves bodies from its body copies."""
    pair = started(20)
    pair.run(lambda: is_done(pair))
    pair.b.flush()
    later = Pair2()
    later.open("a", pair.b.disk.killed(), revived(pair.b.store))
    assert later.a.log.shard_state(SHARD).base_index == pair.a.applied
    later.a.snapshots.behind("b")
    later.run(lambda: is_done(later))
    check_equal(later)
    assert later.b.bodies() == pair.a.bodies()


@pytest.mark.parametrize("phase", [Phase.COLLECTING, Phase.CHECKING, Phase.FLUSHING])
def test_a_follower_with_a_stopped_shard_rejects_the_snapshot_and_nothing_is_retained(
    phase: Phase, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(receiver, "PAIRS_MAX", 32)
    pair = started(80)
    pair.run(lambda: pair.b.snapshots.receiver.phase is phase)
    pair.b.place.is_stopped = True
    pair.run(lambda: bool(pair.a.place.done), steps=60)
    assert pair.a.place.done == [("b", 0)]
    assert pair.a.log.flushes.pins == 0
    assert ("b", Refused(1)) in pair.sent
    # It also says so when it is offered a snapshot.
    pair.a.snapshots.behind("b")
    pair.run(lambda: len(pair.a.place.done) == 2, steps=60)
    assert (pair.a.place.done[-1], pair.a.log.flushes.pins) == (("b", 0), 0)


@pytest.mark.long
def test_a_follower_that_replies_without_progress_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(receiver, "PAIRS_MAX", 32)
    pair = started(80, replace(SETTINGS, progress_ms_max=5_000))
    pair.run(lambda: pair.b.snapshots.receiver.phase is Phase.CHECKING)
    pair.b.store.stalled = True
    begun_ms = pair.now_ms
    pair.run(lambda: bool(pair.a.place.done))
    assert pair.a.place.done == [("b", 0)]
    assert pair.a.log.flushes.pins == 0
    assert pair.now_ms - begun_ms > SETTINGS.patience_ms, "it did answer"
