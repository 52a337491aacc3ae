"""The pauses between reclamation passes, what is retained during them, and what a pass may cost."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tallymq.raftlog.membership import Configuration, Place
from tallymq.raftlog.node.reclaimer import COMMIT_POLL_S, REST_S_MAX, STALLED_S_MAX, Reclaimer
from tallymq.raftlog.storage.disk import total_bytes
from tests.raftlog.node.traffic import settings_for
from tests.support.logs import finish_group_commit
from tests.support.raftlog.shards import OneShard
from tests.support.reclaim_machine import StoredState
from tests.support.waiting import until


def driven(shard: OneShard, folder: Path, *members: str, free_bytes_min: int = 0) -> Reclaimer:
    """Return the reclaimer of a shard's log on an otherwise idle node, by default the only member."""
    configuration = Configuration(tuple(Place(name, name, "", 0) for name in members or ("n1",)))
    member: Any = SimpleNamespace(configuration=configuration, configuration_at=lambda index: b"", rebase=lambda: None)
    upkeep: Any = SimpleNamespace(request=lambda: 1)
    state: Any = StoredState(shard.store, 0)

    def wake() -> None:
        if shard.log._drafts:
            finish_group_commit(shard.log)

    settings = settings_for(folder, free_bytes_min=free_bytes_min)
    settings.data_directory.mkdir()
    return Reclaimer(settings, shard.log, shard.store, {0: state}, {0: member}, upkeep, wake, pytest.fail)


@asynccontextmanager
async def flushed(reclaiming: Reclaimer) -> AsyncIterator[None]:
    """Report a store flush, which starts a pause that is followed by passes."""
    reclaiming._upkeep.on_flushed()
    running = asyncio.create_task(reclaiming.run())
    await asyncio.sleep(0)
    try:
        yield
    finally:
        running.cancel()


@pytest.mark.parametrize("is_full", [True, False])
async def test_a_long_pause_ends_when_space_runs_low(is_full: bool, tmp_path: Path) -> None:
    """This holds even while messages are accepted, since they would fill the disk meanwhile."""
    shard = OneShard()
    reclaiming = driven(shard, tmp_path)
    reclaiming._took_s = 3_600
    async with flushed(reclaiming):
        reclaiming.note_space(0, is_full=is_full, replicas_wait=False)
        await until(lambda: shard.log.flushes.released, "files to be given up", timeout_s=10)
    assert reclaiming._took_s < 3_600


async def test_a_pause_depends_only_on_the_last_pass(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Under steady load, every pass finds something to free."""
    reclaiming, loop = driven(OneShard(), tmp_path), asyncio.get_running_loop()
    one_pass, took_s = reclaiming._pass, []

    async def timed() -> None:
        begun = loop.time()
        await one_pass()
        took_s.append(loop.time() - begun)

    monkeypatch.setattr(reclaiming, "_pass", timed)
    async with flushed(reclaiming):
        await until(
            lambda: len(took_s) == 3 and reclaiming._took_s, "a prefix to be dropped, then segments, then nothing"
        )
    assert took_s[-1] <= reclaiming._took_s < sum(took_s)


async def test_shard_wakeups_back_off_while_a_pass_waits_for_a_stalled_store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The store may stall for hours, and waking thousands of shards would saturate the event loop."""
    reclaiming, refusals, waits_s = driven(OneShard(), tmp_path), iter([False] * 20), []

    async def noting(seconds: float) -> None:
        waits_s.append(seconds)

    monkeypatch.setattr(StoredState, "flush_writes", lambda state: next(refusals, True))
    monkeypatch.setattr(asyncio, "sleep", noting)
    await reclaiming._pass()
    assert waits_s[0] == COMMIT_POLL_S
    assert waits_s[19] == STALLED_S_MAX
    assert sum(waits_s[:20]) > 10


async def test_shard_wakeups_back_off_while_a_base_waits_for_a_hanging_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reclaiming, waits_s = driven(OneShard(), tmp_path), []

    async def noting(seconds: float) -> None:
        waits_s.append(seconds)
        if len(waits_s) == 20:
            reclaiming._base_group_commit = 0

    monkeypatch.setattr(asyncio, "sleep", noting)
    monkeypatch.setattr(reclaiming.compaction, "step", lambda: None)
    reclaiming._base_group_commit = reclaiming._log.synced_group_commit + 1
    await reclaiming._pass()
    assert waits_s[0] == COMMIT_POLL_S
    assert waits_s[-1] == STALLED_S_MAX


def test_the_pause_after_a_pass_that_stalled_for_days_is_an_hour(tmp_path: Path) -> None:
    reclaiming = driven(OneShard(), tmp_path)
    reclaiming._took_s = 2 * 86_400
    assert reclaiming._rest_s() == REST_S_MAX == 3_600


@pytest.mark.parametrize("members", [("n1",), ("n1", "n2")])
async def test_a_formerly_single_node_retains_its_log_tail_once_it_has_followers(
    members: tuple[str, ...], tmp_path: Path
) -> None:
    """Otherwise a peer that is down for a minute needs a snapshot. The node's settings still list no peers."""
    shard = OneShard()
    await driven(shard, tmp_path, *members)._reclaim()
    assert (shard.log.flushes.released == 0) == (len(members) > 1)


@pytest.mark.parametrize(("free_bytes", "is_kept"), [(100 << 20, True), (1_000, False)])
async def test_the_log_tail_shrinks_with_the_free_space(free_bytes: int, is_kept: bool, tmp_path: Path) -> None:
    shard = OneShard()
    reclaiming = driven(shard, tmp_path, "n1", "n2")
    reclaiming.note_space(free_bytes, is_full=False, replicas_wait=False)
    await reclaiming._reclaim()
    assert (shard.log.flushes.released == 0) == is_kept


@pytest.mark.parametrize(("free_bytes", "rest_s"), [(2_000, 600), (1_999, 5)])
def test_pauses_are_brief_from_the_first_alarm_on(free_bytes: int, rest_s: int, tmp_path: Path) -> None:
    reclaiming = driven(OneShard(), tmp_path, free_bytes_min=1_000)
    reclaiming.note_space(free_bytes, is_full=False, replicas_wait=False)
    reclaiming._took_s = 60
    assert reclaiming._rest_s() == rest_s


@pytest.mark.parametrize(("refused_percent", "short_percent"), [(0, 10), (4, 10), (20, 40)])
def test_compaction_intensifies_well_before_messages_are_rejected(
    refused_percent: int, short_percent: int, tmp_path: Path
) -> None:
    percent_bytes = total_bytes(tmp_path) // 100
    reclaiming = driven(OneShard(), tmp_path, free_bytes_min=refused_percent * percent_bytes)
    for free_bytes, is_short in (
        ((short_percent + 1) * percent_bytes, False),
        ((short_percent - 1) * percent_bytes, True),
    ):
        reclaiming.note_space(free_bytes, is_full=False, replicas_wait=False)
        assert (reclaiming.compaction.is_short, reclaiming.compaction.is_blocked) == (is_short, False)


@pytest.mark.parametrize(
    ("free_percent", "replicas_wait", "is_kept"), [(11, False, True), (9, False, False), (11, True, False)]
)
async def test_the_log_is_retained_for_lagging_followers_until_space_is_needed(
    free_percent: int, replicas_wait: bool, is_kept: bool, tmp_path: Path
) -> None:
    """After a snapshot a follower lacks the entries logged meanwhile, and on most disks would never catch up."""
    shard = OneShard()
    reclaiming = driven(shard, tmp_path)
    reclaiming.serve(lambda _, is_short: 0 if is_short else 5, lambda _, index: None)
    reclaiming.note_space(free_percent * total_bytes(tmp_path) // 100, is_full=False, replicas_wait=replicas_wait)
    await reclaiming._reclaim()
    assert (shard.log.shard_state(0).base_index == 5) == is_kept
