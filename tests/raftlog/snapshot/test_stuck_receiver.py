"""A follower whose disk or store stalls in the middle of a snapshot."""

import contextlib
import errno

import pytest

from tallymq.raftlog.errors import LogFull
from tallymq.raftlog.snapshot.messages import Ack, Chunk
from tests.raftlog.snapshot.pair import SETTINGS, check_equal, fill, is_done, started

pytestmark = pytest.mark.sample(1, rest="long")


@pytest.mark.long
@pytest.mark.parametrize("stuck", ["log", "store", "log, and what came is given up"])
def test_data_is_sent_only_once_while_the_disk_or_store_is_stalled(stuck: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise each offer would write it again: 1 MiB per second, into memory or onto a nearly full disk."""
    pair = started(80)
    pair.run(lambda: any(isinstance(message, Ack) for _, message in pair.sent))
    node = pair.b
    log, before = node.log, node.log._writer.bytes_written
    with monkeypatch.context() as broken:
        if stuck == "store":
            node.store.stalled = True
        else:
            broken.setattr(node, "sync", lambda: None)
        for number in range(4_000):
            pair.step()
            if number % 50 == 0 and "given up" in stuck:
                node.snapshots.receiver.discard_stage()
            if pair.a.place.done:
                pair.a.place.done.clear()
                pair.a.snapshots.behind("b")
            assert log.open_bytes <= 2 * SETTINGS.window_bytes
        assert log._writer.bytes_written - before <= 4 * SETTINGS.window_bytes
        node.store.stalled = False
    pair.run(lambda: is_done(pair))
    check_equal(pair)


def test_a_follower_with_a_full_disk_rejects_the_snapshot_and_nothing_is_retained(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The disk may stay full for days, and other followers need the sender's slot."""
    pair = started(80)
    pair.run(lambda: any(isinstance(message, Ack) for _, message in pair.sent))
    node, sync, begun_ms = pair.b, pair.b.sync, pair.now_ms

    def full(operation: str) -> None:
        if operation == "write":
            raise OSError(errno.ENOSPC, "No space left on device")

    def try_to_sync() -> None:
        with contextlib.suppress(LogFull):
            sync()

    monkeypatch.setattr(node, "sync", try_to_sync)
    node.disk.before = full
    pair.run(lambda: bool(pair.a.place.done))
    assert pair.a.place.done == [("b", 0)]
    assert pair.now_ms - begun_ms < SETTINGS.patience_ms
    assert pair.a.log.flushes.pins == 0
    node.disk.before = lambda operation: None
    pair.a.place.done.clear()
    pair.a.snapshots.behind("b")
    pair.run(lambda: is_done(pair))
    check_equal(pair)


@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize("taken", range(3))
def test_a_store_that_stalls_while_a_later_snapshot_begins_costs_no_bodies(taken: int, is_killed: bool) -> None:
    """The bodies may have taken days to send. `taken` is the number of writes before the stall."""
    pair = started(60)
    pair.a.flush()
    pair.run(lambda: (stage := pair.b.snapshots.receiver.stage) is not None and stage.pairs_after > b"")
    had = pair.b.snapshots.receiver.stage
    assert had is not None
    pair.crash("a", power=False)
    fill(pair.a, 10, first=300)
    left = taken

    def stall(operation: str) -> None:
        nonlocal left
        pair.b.store.stalled, left = left <= 0, left - 1

    pair.b.store.before = stall
    pair.a.snapshots.behind("b")
    for _ in range(60):
        pair.step()
    assert left < 0
    if is_killed:
        pair.b.store.flush()
        pair.crash("b", power=False)
    pair.b.store.before, pair.b.store.stalled = lambda operation: None, False
    marked = len(pair.sent)
    pair.run(lambda: is_done(pair))
    check_equal(pair)
    resent = [body.index for _, m in pair.sent[marked:] if isinstance(m, Chunk) for body in m.bodies]
    assert min(resent) > had.index
