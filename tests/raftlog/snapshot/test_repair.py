"""A damaged body is found, never served, and repaired from another node; that costs no vote and loses nothing."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from tallymq.raftlog.errors import BodyDamaged
from tallymq.raftlog.snapshot.messages import BodyReply, BodyRequest, Envelope, Offer
from tallymq.raftlog.snapshot.repair import OMITTED_IN_FLIGHT_MAX, PENDING_MAX
from tallymq.raftlog.snapshot.settings import NEVER_MS, SnapshotSettings
from tallymq.raftlog.snapshot.source import WAIT_MS_MAX
from tallymq.raftlog.storage.keys import location_key
from tallymq.raftlog.storage.locations import decode_location
from tallymq.raftlog.wal.records import HEADER_BYTES
from tallymq.raftlog.wal.segments import segment_name
from tallymq.txn.model.types import Reference
from tallymq.txn.queries import lookup
from tests.raftlog.snapshot.pair import SETTINGS, SHARD, TERM, TOPIC, Node, Pair2, fill, is_done, started
from tests.support.memory_disk import MemoryDisk
from tests.support.power_cut_store import CountingStore

pytestmark = pytest.mark.sample(1, rest="long")


def references(node: Node) -> list[Reference]:
    return [piece.reference for piece in lookup.browse(node.replica.view, TOPIC, SHARD, 0, 1_000)]


def damage(node: Node, reference: Reference) -> None:
    """Flip a bit of one body on a node's disk."""
    value = node.store.get(location_key(SHARD, reference.index))
    assert value is not None
    place = decode_location(value)
    (content,) = [content for name, content in node.disk.files.items() if name.startswith(f"log-{place.segment:016x}")]
    content.data[place.offset + HEADER_BYTES + place.prefix_bytes + reference.start - place.start] ^= 4
    content.synchronize()


def read(node: Node, reference: Reference) -> bytes | None:
    """Read as a shard's handle does, requesting a repair of a damaged body."""
    try:
        return node.read(reference)
    except AssertionError, BodyDamaged:
        node.snapshots.damaged(reference)
        return None


def equal_pair(*, by_snapshot: bool) -> Pair2:
    pair = started(20)
    if by_snapshot:
        pair.run(lambda: is_done(pair))
        return pair
    pair.a.snapshots.stop()
    for index in range(1, pair.a.applied + 1):
        term = pair.a.log.term_at(SHARD, index)
        assert term is not None
        payload = pair.a.log.read_entry(SHARD, index)
        pair.b.log.append_entry(SHARD, index, term, [payload])
        pair.b.sync()
        pair.b.replica.apply(index, term, payload)
    return pair


@pytest.mark.parametrize("by_snapshot", [True, False])
def test_a_damaged_body_is_repaired_from_another_node(by_snapshot: bool) -> None:
    pair = equal_pair(by_snapshot=by_snapshot)
    pair.b.flush()
    wanted = references(pair.b)
    whole = {reference: pair.b.read(reference) for reference in wanted}
    for reference in wanted[3:6]:
        damage(pair.b, reference)
        assert read(pair.b, reference) is None
    term, vote = pair.b.log.shard_state(SHARD).term, pair.b.log.shard_state(SHARD).voted_for
    pair.run(lambda: pair.b.snapshots.repair.repaired_count == 3)
    for _ in range(2):
        assert {reference: pair.b.read(reference) for reference in wanted} == whole
        if not by_snapshot:
            # Raft reads them, too.
            for reference in wanted:
                assert pair.b.log.read_entry(SHARD, reference.index) == pair.a.log.read_entry(SHARD, reference.index)
        assert (pair.b.log.shard_state(SHARD).term, pair.b.log.shard_state(SHARD).voted_for) == (term, vote)
        pair.b.flush()
        pair.crash("b", power=True)


def test_different_damaged_bodies_on_all_nodes_stop_nothing() -> None:
    pair = equal_pair(by_snapshot=True)
    wanted = references(pair.a)
    whole = {reference: pair.a.read(reference) for reference in wanted}
    for place, reference in enumerate(wanted):
        node = pair.a if place % 2 else pair.b
        damage(node, reference)
        assert read(node, reference) is None
    count = len(wanted)
    pair.run(lambda: sum(node.snapshots.repair.repaired_count for node in pair.nodes.values()) == count)
    for node in pair.nodes.values():
        assert {reference: node.read(reference) for reference in wanted} == whole


def test_a_body_that_no_peer_has_is_not_served_and_is_requested_again_on_the_next_read() -> None:
    pair = equal_pair(by_snapshot=True)
    reference = references(pair.b)[2]
    damage(pair.a, reference)
    damage(pair.b, reference)
    for times in (1, 2):
        assert read(pair.b, reference) is None
        pair.run(lambda t=times: pair.b.snapshots.repair.unrepaired_count == t)
    asked = [message for source, message in pair.sent if source == "b" and isinstance(message, BodyRequest)]
    assert len(asked) == 2
    assert read(pair.b, reference) is None


def test_a_silent_peer_times_out_and_is_asked_again_later() -> None:
    pair = equal_pair(by_snapshot=True)
    reference = references(pair.b)[2]
    damage(pair.b, reference)
    pair.cut()
    assert read(pair.b, reference) is None
    pair.run(lambda: pair.b.snapshots.repair.unrepaired_count == 1)
    pair.heal()
    assert read(pair.b, reference) is None
    pair.run(lambda: pair.b.snapshots.repair.repaired_count == 1)
    assert pair.b.read(reference) == pair.a.read(reference)


@pytest.mark.parametrize("power", [False, True])
def test_a_kill_before_the_copy_is_synced_leaves_no_location_pointing_to_it(power: bool) -> None:
    pair = equal_pair(by_snapshot=True)
    pair.b.flush()
    reference = references(pair.b)[4]
    damage(pair.b, reference)
    assert read(pair.b, reference) is None
    pair.a.snapshots.received(
        "b", Envelope(SHARD, "b", "a", TERM, next(m for _, m in reversed(pair.sent) if isinstance(m, BodyRequest)))
    )
    _, answer = pair.sent[-1]
    pair.b.snapshots.received("a", Envelope(SHARD, "a", "b", TERM, answer))
    before = pair.b.store.get(location_key(SHARD, reference.index))
    pair.b.log.write_group_commit()
    pair.b.snapshots.tick()
    assert pair.b.store.get(location_key(SHARD, reference.index)) == before
    pair.crash("b", power=power)
    assert read(pair.b, reference) is None
    pair.run(lambda: pair.b.snapshots.repair.repaired_count == 1)
    assert pair.b.read(reference) == pair.a.read(reference)


@pytest.mark.parametrize("spoilt", ["another body", "too little", "another term", "unasked", "another node"])
def test_a_reply_with_the_wrong_bytes_is_rejected(spoilt: str) -> None:
    pair = equal_pair(by_snapshot=True)
    reference = references(pair.b)[4]
    payload = pair.a.log.read_entry(SHARD, reference.index)
    term = pair.a.log.term_at(SHARD, reference.index)
    assert term is not None
    damage(pair.b, reference)
    pair.cut()
    if spoilt != "unasked":
        assert read(pair.b, reference) is None
    answers = {
        "another body": BodyReply(reference.index, term, 0, bytes(len(payload)), found=True),
        "too little": BodyReply(reference.index, term, 0, payload[: reference.start + 1], found=True),
        "another term": BodyReply(reference.index, term + 1, 0, payload, found=True),
    }
    answer = answers.get(spoilt, BodyReply(reference.index, term, 0, payload, found=True))
    source = "c" if spoilt == "another node" else "a"
    pair.b.snapshots.received(source, Envelope(SHARD, source, "b", TERM, answer))
    for _ in range(5):
        pair.step()
    assert pair.b.snapshots.repair.repaired_count == 0
    assert read(pair.b, reference) is None


def test_an_unapplied_entry_is_not_repaired_from_peers() -> None:
    pair = Pair2()
    fill(pair.a, 10)
    reference = references(pair.a)[-1]
    pair.b.snapshots.damaged(reference)
    assert pair.sent == []


def test_an_unreadable_entry_is_repaired_whole_and_waiters_are_notified() -> None:
    """This includes an entry that the state does not refer to, and damage to any part of its record."""
    pair = equal_pair(by_snapshot=False)
    indexes = range(2, pair.b.applied)
    wanted = {index: pair.a.log.read_entry(SHARD, index) for index in indexes}
    pair.b.flush()
    for index in indexes:
        place = decode_location(pair.b.log.location_pair(SHARD, index)[1])
        content = pair.b.disk.files[segment_name(place.segment, pair.b.log.segments.salt(place.segment))]
        # Alternate between the record's header and its payload.
        content.data[place.offset + index % 2 * HEADER_BYTES + index % HEADER_BYTES] ^= 1
        content.synchronize()
        with pytest.raises(BodyDamaged):
            pair.b.log.read_entry(SHARD, index)
        pair.b.snapshots.unreadable(index)
    pair.run(lambda: len(pair.b.place.sought) == len(indexes))
    assert sorted(pair.b.place.sought) == [(index, True) for index in indexes]
    pair.b.flush()
    pair.crash("b", power=True)
    assert {index: pair.b.log.read_entry(SHARD, index) for index in indexes} == wanted


def test_raft_is_notified_when_no_peer_has_the_entry() -> None:
    pair = equal_pair(by_snapshot=False)
    reference = references(pair.b)[2]
    damage(pair.a, reference)
    pair.b.snapshots.unreadable(reference.index)
    pair.run(lambda: bool(pair.b.place.sought))
    assert pair.b.place.sought == [(reference.index, False)]


def test_a_peer_does_not_serve_an_entry_that_it_has_not_applied() -> None:
    """It may differ from the committed entry."""
    pair = Pair2()
    fill(pair.a, 3)
    index = pair.a.applied + 1
    pair.a.log.append_entry(SHARD, index, 9, [b"something that was never agreed on"])
    pair.a.sync()
    pair.a.snapshots.received("b", Envelope(SHARD, "b", "a", TERM, BodyRequest(index)))
    assert pair.sent[-1] == ("a", BodyReply(index))


def pair_of_three(count: int, settings: SnapshotSettings) -> Pair2:
    """Return a pair with a third member that has the leader's data."""
    pair = Pair2(settings)
    for node in (pair.a, pair.open("c", MemoryDisk(), CountingStore())):
        fill(node, count)
        node.flush()
    return pair


def forget_place(node: Node, reference: Reference) -> None:
    assert node.store.write([(location_key(SHARD, reference.index), None)])


@pytest.mark.parametrize("silent", ["", "ba"])
@pytest.mark.parametrize("spoil", [damage, forget_place])
def test_a_snapshot_sender_repairs_unreadable_bodies_from_peers(
    spoil: Callable[[Node, Reference], None], silent: str
) -> None:
    """That member may drop its replica once the receiver becomes a voter, and the body would be lost."""
    pair = pair_of_three(45, replace(SETTINGS, message_bytes=300))
    pair.silent = {silent} - {""}
    wanted = references(pair.a)
    whole = {reference: pair.a.read(reference) for reference in wanted}
    assert max(map(len, whole.values())) > 3 * pair.settings.message_bytes
    for reference in (*wanted[3:6], max(wanted, key=lambda found: found.length)):
        spoil(pair.a, reference)
    pair.a.snapshots.behind("b")
    pair.run(lambda: is_done(pair))
    assert pair.a.snapshots.sender.damaged_bodies == 0
    # The follower was silent only because it was sent nothing, which is no reason to restart.
    assert len([message for _, message in pair.sent if isinstance(message, Offer)]) == 1
    del pair.nodes["c"]
    for node in pair.nodes.values():
        assert {reference: node.read(reference) for reference in wanted} == whole


@pytest.mark.long
def test_a_snapshot_waits_a_bounded_time_for_repairs_and_the_rest_is_requested_afterwards() -> None:
    # The timeout expires during the wait for the second body.
    pair = pair_of_three(PENDING_MAX + 60, replace(SETTINGS, retry_ms=4_000, patience_ms=30_000))
    pair.silent = {"ba"}
    wanted = references(pair.a)
    assert len(wanted) > PENDING_MAX
    whole = {reference: pair.a.read(reference) for reference in wanted}
    for reference in wanted:
        damage(pair.a, reference)
    # A full batch of requests is for bodies that no node has. The later ones are available.
    for reference in wanted[:PENDING_MAX]:
        damage(pair.nodes["c"], reference)
    pair.a.snapshots.behind("b")
    begun_ms = pair.now_ms
    pair.run(lambda: is_done(pair))
    assert WAIT_MS_MAX <= pair.now_ms - begun_ms < WAIT_MS_MAX + 1_000
    assert pair.a.snapshots.sender.damaged_bodies == len(wanted)
    asked = {message.index for source, message in pair.sent if source == "a" and isinstance(message, BodyRequest)}
    assert len(asked) == 2, "a body that no reader waits for is not requested"
    # A peer that stays silent loses its link.
    pair.silent, pair.away = set(), {"ba"}
    pair.run(lambda: pair.b.snapshots.next_deadline_ms == NEVER_MS)
    for reference in wanted[PENDING_MAX:]:
        assert pair.b.read(reference) == whole[reference]


def test_repair_does_not_wait_for_a_disconnected_member_if_another_has_the_body() -> None:
    pair = pair_of_three(20, SETTINGS)
    pair.away = {"b", "ba"}
    reference = references(pair.a)[3]
    whole = pair.a.read(reference)
    damage(pair.a, reference)
    pair.a.snapshots.unreadable(reference.index)
    begun_ms = pair.now_ms
    pair.run(lambda: pair.a.snapshots.repair.repaired_count == 1)
    assert pair.now_ms - begun_ms < pair.settings.retry_ms
    assert pair.a.read(reference) == whole


def test_a_snapshot_omits_at_once_a_body_that_only_a_disconnected_member_may_have() -> None:
    pair = Pair2(replace(SETTINGS, retry_ms=1_000))
    pair.away = {"ba", "c"}
    fill(pair.a, 40)
    for reference in references(pair.a):
        damage(pair.a, reference)
    pair.a.snapshots.behind("b")
    begun_ms = pair.now_ms
    pair.run(lambda: bool(pair.a.place.done))
    assert pair.now_ms - begun_ms < pair.settings.retry_ms
    assert pair.a.snapshots.sender.damaged_bodies == len(references(pair.a))


def left_out(count: int) -> tuple[Pair2, dict[Reference, bytes]]:
    """Return a follower whose snapshot came without any body, and the missing bodies."""
    pair = started(count)
    pair.run(lambda: is_done(pair))
    whole = {reference: pair.a.read(reference) for reference in references(pair.a)}
    for reference in whole:
        forget_place(pair.b, reference)
        pair.b.snapshots.repair.note_omitted(reference.index)
    return pair, whole


def test_requests_for_omitted_bodies_fit_in_the_link_buffer() -> None:
    pair, whole = left_out(60)
    pair.answers_bytes_max = OMITTED_IN_FLIGHT_MAX * (max(map(len, whole.values())) + 200)
    pair.run(lambda: pair.b.snapshots.next_deadline_ms == NEVER_MS)
    assert {reference: pair.b.read(reference) for reference in whole} == whole
    assert len([message for _, message in pair.sent if isinstance(message, BodyRequest)]) == len(whole)


def test_an_omitted_body_is_requested_again_if_a_reply_was_lost() -> None:
    pair, whole = left_out(2)
    pair.b.snapshots.tick()
    assert pair.queue
    pair.queue.clear()
    pair.run(lambda: pair.b.snapshots.next_deadline_ms == NEVER_MS)
    assert {reference: pair.b.read(reference) for reference in whole} == whole


def test_an_omitted_body_is_requested_only_once_its_index_is_applied() -> None:
    pair, _ = left_out(2)
    fill(pair.a, 1, first=4)
    index = pair.a.applied
    pair.b.snapshots.repair.note_omitted(index)
    pair.run(lambda: pair.b.snapshots.next_deadline_ms == NEVER_MS)
    fill(pair.b, 1, first=4)
    (reference,) = [found for found in references(pair.b) if found.index == index]
    forget_place(pair.b, reference)
    pair.run(lambda: pair.b.snapshots.next_deadline_ms == NEVER_MS)
    assert ("b", BodyRequest(index)) in pair.sent


def test_a_silent_peer_is_asked_last_and_delays_only_one_repair() -> None:
    pair = pair_of_three(20, SETTINGS)
    pair.silent = {"ba"}
    wanted = references(pair.a)[:5]
    begun_ms = pair.now_ms
    for count, reference in enumerate(wanted, 1):
        damage(pair.a, reference)
        pair.a.snapshots.unreadable(reference.index)
        pair.run(lambda count=count: pair.a.snapshots.repair.repaired_count == count)  # type: ignore[misc]
    assert pair.now_ms - begun_ms < 3 * pair.settings.retry_ms
