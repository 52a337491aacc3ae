"""The methods of `tally.admin` for backups, and what they return. What they need is imported on use."""

import asyncio
import contextlib
import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import datetime
from typing import TYPE_CHECKING

from tallymq._shared.backup.errors import BackupError
from tallymq.admin._calls import Caller, check_count, listed, operation, optional_ms
from tallymq.admin._reading import result
from tallymq.exceptions import ConfigurationError, refusal_error
from tallymq.types import Duration, utc_time

if TYPE_CHECKING:
    from tallymq._shared.backup.manifest import Manifest
    from tallymq._shared.backup.repository import Repository

BYTES_PER_S_MIN = 1_000_000
"""At a lower rate, the nodes of a large cluster would wait so long for their turn that they end the backup."""


@result
class Backup:
    """A backup of all shards as of one instant.

    Attributes:
        id: The name by which `tallymqd restore` chooses it.
        time: The instant.
        cluster: The cluster's name.
        version: The software version of a node.
        shards: The number of shards.
        size_bytes: The size of its files, including those that it shares with other backups.

    Example:
        for backup in tally.admin.list_backups("/mnt/backups"):
            print(backup.id, backup.size_bytes)
    """

    id: str
    time: datetime
    cluster: str
    version: str
    shards: int
    size_bytes: int


@result
class BackupRun:
    """A new backup, and what it cost.

    Attributes:
        backup: The backup.
        read_bytes: What was read from the nodes.
        written_bytes: What was added to the storage.

    Example:
        run = tally.admin.create_backup("/mnt/backups")
        print(run.backup.id, run.written_bytes)
    """

    backup: Backup
    read_bytes: int
    written_bytes: int


@result
class BackupPruning:
    """What `prune_backups` has deleted, or would.

    Attributes:
        deleted: The ids of the backups.
        kept: How many remain.
        freed_bytes: The size of the files that no remaining backup needs.

    Example:
        pruning = tally.admin.prune_backups("/mnt/backups", keep=7, dry_run=True)
        print(pruning.deleted, pruning.freed_bytes)
    """

    deleted: tuple[str, ...]
    kept: int
    freed_bytes: int


class BackupOperations(Caller):
    """The part of `Operations` that handles backups. A `url` is a directory on this machine or s3://BUCKET/PREFIX."""

    @operation
    async def create_backup(
        self,
        url: str | os.PathLike[str],
        *,
        bytes_per_s: int = 200_000_000,
        full: bool = False,
        progress: Callable[[str], object] | None = None,
        timeout_s: float | None = None,
    ) -> BackupRun:
        """Back up all shards as of one instant, while the cluster keeps serving.

        Args:
            url: A directory on this machine, or s3://BUCKET/PREFIX.
            bytes_per_s: The read limit, at least 1,000,000; 0 for none.
            full: Write every file again, instead of reusing those of earlier backups.
            progress: Gets a line for people every few seconds. It must not block.
            timeout_s: Overrides the client's timeout, for each call to a node.

        Returns:
            The backup, once it is complete.

        Raises:
            BackupInterrupted: A shard had no stable leader in six attempts.
            BackupOfOtherCluster: The storage holds another cluster's backups.
            BackupLocked: It is being pruned.
            BackupStorageFailed: It cannot be written.

        Example:
            print(tally.admin.create_backup("s3://acme/tallymq").backup.id)
        """
        from tallymq.admin._backup.creating import create_backup

        if bytes_per_s != 0:
            check_count("bytes_per_s", bytes_per_s, BYTES_PER_S_MIN, 1 << 63)
        with _repository_at(url) as repository:
            manifest, copier = await create_backup(
                self._nodes(timeout_s),
                lambda: self._survey(timeout_s),
                repository,
                progress or _ignore,
                bytes_per_s=bytes_per_s,
                full=full,
            )
        return BackupRun(backup=backup_of(manifest), read_bytes=copier.read_bytes, written_bytes=copier.written_bytes)

    @operation
    async def list_backups(self, url: str | os.PathLike[str]) -> list[Backup]:
        """List the backups in a storage. It needs no server.

        Args:
            url: A directory on this machine, or s3://BUCKET/PREFIX.

        Returns:
            The backups, oldest first.

        Raises:
            BackupDamaged: The manifest of one cannot be read.

        Example:
            latest = tally.admin.list_backups("/mnt/backups")[-1]
        """
        with _repository_at(url) as repository:
            return await asyncio.to_thread(
                lambda: [backup_of(repository.read_manifest(each)) for each in repository.ids()]
            )

    @operation
    async def verify_backup(self, url: str | os.PathLike[str], backup_id: str = "latest") -> Backup:
        """Read every file of a backup and compare its checksum. It needs no server.

        Args:
            url: A directory on this machine, or s3://BUCKET/PREFIX.
            backup_id: The backup.

        Returns:
            The backup, if it is intact.

        Raises:
            UnknownBackup: There is no such backup.
            BackupDamaged: A file is missing or damaged.

        Example:
            tally.admin.verify_backup("/mnt/backups")
        """
        with _repository_at(url) as repository:
            return backup_of(
                await asyncio.to_thread(lambda: repository.verify(repository.find(backup_id), set(), _ignore))
            )

    @operation
    async def prune_backups(
        self,
        url: str | os.PathLike[str],
        *,
        keep: int | None = None,
        keep_within: Duration | None = None,
        ids: str | Iterable[str] = (),
        dry_run: bool = False,
    ) -> BackupPruning:
        """Delete old backups, and the files that no remaining backup needs. It needs no server.

        Args:
            url: A directory on this machine, or s3://BUCKET/PREFIX.
            keep: Keep this many of the latest.
            keep_within: Keep those younger than this, and the latest.
            ids: Instead, delete these.
            dry_run: Only return what would be deleted.

        Returns:
            What was deleted.

        Raises:
            UnknownBackup: There is no backup, or none with one of the `ids`.
            BackupLocked: A backup is being created.

        Example:
            tally.admin.prune_backups("/mnt/backups", keep=7)
        """
        wanted, within_ms = listed(ids), optional_ms("keep_within", keep_within)
        if bool(wanted) == (keep is not None or keep_within is not None):
            raise ConfigurationError("Say either what to keep (keep, keep_within) or what to delete (ids).")
        if keep is not None:
            check_count("keep", keep, 1, 1 << 63)
        with _repository_at(url) as repository:
            old = await asyncio.to_thread(repository.select_old, wanted, keep or 1, within_ms)
            return await asyncio.to_thread(prune, repository, old, dry_run=dry_run)


def open_repository(url: str | os.PathLike[str]) -> Repository:
    """Return the backups at a URL. Raises BackupError."""
    from tallymq._shared.backup.repository import Repository
    from tallymq._shared.backup.storage import open_storage

    return Repository(open_storage(os.fspath(url)))


@contextlib.contextmanager
def _repository_at(url: str | os.PathLike[str]) -> Iterator[Repository]:
    """Yield the backups at a URL, and raise their errors as those of the client."""
    try:
        yield open_repository(url)
    except BackupError as error:
        raise refusal_error(error.name, str(error)) from None


def backup_of(manifest: Manifest) -> Backup:
    """Read a manifest."""
    return Backup(
        id=manifest.id,
        time=utc_time(manifest.taken_ms),
        cluster=manifest.cluster,
        version=manifest.version,
        shards=len(manifest.shards),
        size_bytes=manifest.size_bytes,
    )


def prune(repository: Repository, ids: Sequence[str], *, dry_run: bool) -> BackupPruning:
    """Delete these backups."""
    kept = len(repository.ids()) - len(ids)
    freed = sum(repository.unused_chunks(ids).values()) if dry_run else repository.prune(ids)
    return BackupPruning(deleted=tuple(ids), kept=kept, freed_bytes=freed)


def _ignore(_line: str) -> None:
    pass
