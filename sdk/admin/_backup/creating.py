"""Takes a backup, and starts again if leaders change during the capture or a node fails."""

import asyncio
import time
from collections.abc import Awaitable, Callable

from tallymq._base.formats import plain_text
from tallymq._shared.backup.errors import BackupError
from tallymq._shared.backup.lock import Lock
from tallymq._shared.backup.manifest import Clock, Manifest
from tallymq._shared.backup.ordering import next_time_ms
from tallymq._shared.backup.progress import Progress
from tallymq._shared.backup.repository import Repository
from tallymq._shared.cluster.survey import Survey
from tallymq.admin._backup.capture import capture
from tallymq.admin._backup.copying import Copier
from tallymq.admin._nodes import Nodes
from tallymq.exceptions import TallyError
from tallymq.proto.refusals import Error

PAUSES_MS = (250, 500, 1_000, 2_000, 4_000, 4_000)
"""For each attempt, how long the nodes may pause writes at most. Twice as much time passes before the next one."""


async def create_backup(
    nodes: Nodes,
    survey: Callable[[], Awaitable[Survey]],
    repository: Repository,
    say: Callable[[str], object],
    *,
    bytes_per_s: int,
    full: bool,
) -> tuple[Manifest, Copier]:
    """Return the new backup, and the copier with its counts. Raises TallyError or BackupError."""
    name, lock = (await survey()).cluster, Lock(repository.storage, "create")

    async def copy(pause_ms: int) -> Manifest:
        cluster = await survey()
        now_ms = time.time_ns() // 1_000_000
        async with capture(nodes, cluster, pause_ms) as sessions:
            told_ms = [shard.certain_time_ms for session in sessions for shard in session.captured.shards]
            return Manifest(
                cluster=cluster.cluster,
                version=cluster.responding[0].report.version,
                time_ms=next_time_ms(ids, now_ms),
                shards=await copier.copy(sessions),
                clock=Clock(now_ms, ahead_ms=now_ms - min(filter(None, told_ms), default=now_ms)),
            )

    await asyncio.to_thread(lock.__enter__)
    try:
        ids = await asyncio.to_thread(repository.ids)
        previous = await asyncio.to_thread(_latest_readable, say, repository, ids)
        if previous and previous.cluster != name:
            message = f"{repository.storage.url} holds backups of cluster {previous.cluster}, not of {name}."
            raise BackupError(Error.BACKUP_OF_OTHER_CLUSTER, message)
        stored = {} if full else await asyncio.to_thread(repository.chunk_sizes)
        copier = Copier(repository, lock, previous, Progress(say, "Read"), bytes_per_s=bytes_per_s, stored=stored)
        manifest = await _with_retries(say, copy)
        await asyncio.to_thread(lock.renew, force=True)
        await asyncio.to_thread(repository.write_manifest, manifest)
    finally:
        await asyncio.to_thread(lock.__exit__)
    if previous and previous.taken_ms > manifest.taken_ms:
        say(f"The previous backup, {previous.id}, is dated later than this one; check the clock of this machine.")
    return manifest, copier


def _latest_readable(say: Callable[[str], object], repository: Repository, ids: list[str]) -> Manifest | None:
    for backup_id in reversed(ids):
        try:
            return repository.read_manifest(backup_id)
        except BackupError as error:
            if error.name != Error.BACKUP_DAMAGED:
                raise
            say(plain_text(str(error)))
    return None


async def _with_retries(say: Callable[[str], object], copy: Callable[[int], Awaitable[Manifest]]) -> Manifest:
    for pause_ms in PAUSES_MS[:-1]:
        try:
            return await copy(pause_ms)
        except TallyError as error:
            if not error.retryable:
                raise
            say(plain_text(f"Starting again: {error.message}"))
        await asyncio.sleep(2 * pause_ms / 1000)
    return await copy(PAUSES_MS[-1])
