"""Takes a backup, and starts again if leaders change during the capture or a node fails."""

from __future__ import annotations

import time

from tallymq._backup.errors import BackupError
from tallymq._backup.lock import Lock
from tallymq._backup.manifest import Manifest
from tallymq._backup.progress import Progress
from tallymq._backup.repository import Repository
from tallymq._base.formats import plain_text
from tallymq.cli.backup.capture import capture
from tallymq.cli.backup.copying import Copier
from tallymq.cli.command import Run
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.cli.survey import survey
from tallymq.proto.refusals import Error

PAUSES_MS = (250, 500, 1_000, 2_000, 4_000, 4_000)
"""For each attempt, how long the nodes may pause writes at most. Twice as much time passes before the next one."""


def create_backup(run: Run, repository: Repository, *, bytes_per_s: int, full: bool) -> tuple[Manifest, Copier]:
    """Return the new backup, and the copier with its counts. Raises Failure or BackupError."""
    cluster = survey(run).cluster
    with Lock(repository.storage, "create") as lock:
        previous = _latest_readable(run, repository)
        if previous and previous.cluster != cluster:
            message = f"{repository.storage.url} holds backups of cluster {previous.cluster}, not of {cluster}."
            raise BackupError(Error.BACKUP_OF_OTHER_CLUSTER, message)
        progress = Progress(run.printer.say, "Read")
        copier = Copier(repository, lock, previous, progress, bytes_per_s=bytes_per_s, full=full)
        manifest = _copy_with_retries(run, copier)
        lock.renew(force=True)
        repository.write_manifest(manifest)
    if previous and previous.time_ms > manifest.time_ms:
        run.printer.say(f"Backup {previous.id} still counts as the latest; check the clock of this machine.")
    return manifest, copier


def _latest_readable(run: Run, repository: Repository) -> Manifest | None:
    for backup_id in reversed(repository.ids()):
        try:
            return repository.read_manifest(backup_id)
        except BackupError as error:
            if error.name != Error.BACKUP_DAMAGED:
                raise
            run.printer.say(plain_text(str(error)))
    return None


def _copy_with_retries(run: Run, copier: Copier) -> Manifest:
    for pause_ms in PAUSES_MS[:-1]:
        try:
            return _copy(run, copier, pause_ms)
        except Failure as failure:
            if failure.exit is not Exit.UNAVAILABLE and not failure.retryable:
                raise
            run.printer.say(plain_text(f"Starting again: {failure.message}"))
        time.sleep(2 * pause_ms / 1000)
    return _copy(run, copier, PAUSES_MS[-1])


def _copy(run: Run, copier: Copier, pause_ms: int) -> Manifest:
    cluster = survey(run)
    time_ms = time.time_ns() // 1_000_000
    with capture(run, cluster, pause_ms) as sessions:
        return Manifest(cluster.cluster, cluster.responding[0].report.version, time_ms, copier.copy(sessions))
