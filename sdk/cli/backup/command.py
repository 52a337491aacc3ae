"""The commands of `tallymq backup`. What they need is imported on use, so that other commands start no slower."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

import click

from tallymq._backup.errors import BackupError
from tallymq._backup.progress import Progress
from tallymq._base.formats import size_text, time_text
from tallymq.cli.command import Group, Run, confirm, for_each, pass_run
from tallymq.cli.failure import refused_here
from tallymq.cli.printer import Column, Item
from tallymq.cli.values import duration, size

if TYPE_CHECKING:
    from tallymq._backup.manifest import Manifest
    from tallymq._backup.repository import Repository

BYTES_PER_S_MIN = 1_000_000
"""At a lower rate, the nodes of a large cluster would wait so long for their turn that they end the backup."""


def _size_column(title: str, key: str) -> Column:
    return Column(title, key, lambda value: size_text(int(str(value))), right=True)


COLUMNS = (
    Column("BACKUP", "id"),
    Column("TIME", "time"),
    Column("CLUSTER", "cluster"),
    Column("SHARDS", "shards", right=True),
    _size_column("SIZE", "size_bytes"),
)


@click.group(cls=Group, examples=("tallymq backup create /mnt/backups", "tallymq backup list s3://acme/tallymq"))
def backup() -> None:
    """Back up the cluster to a directory or to S3.

    URL is a directory on this machine or s3://BUCKET/PREFIX. `tallymqd restore URL` builds a cluster from a backup.
    """


@contextmanager
def _as_failure() -> Iterator[None]:
    try:
        yield
    except BackupError as error:
        raise refused_here(error.name, str(error), writes=False) from None


def _repository(url: str) -> Repository:
    from tallymq._backup.repository import Repository
    from tallymq._backup.storage import open_storage

    return Repository(open_storage(url))


def _item(manifest: Manifest) -> Item:
    return {
        "id": manifest.id,
        "time": time_text(manifest.time_ms),
        "cluster": manifest.cluster,
        "version": manifest.version,
        "shards": len(manifest.shards),
        "size_bytes": manifest.size_bytes,
    }


def _byte_rate(text: str) -> int:
    text = text.strip()
    rate = 0 if text.lower() == "off" else size(text[:-2] if text.lower().endswith("/s") else text)
    if 0 < rate < BYTES_PER_S_MIN:
        raise click.BadParameter(f"{text!r} is less than 1MB/s.")
    return rate


@backup.command(
    examples=("tallymq backup create /mnt/backups", "tallymq backup create s3://acme/tallymq --max-rate 50MB/s")
)
@click.argument("url")
@click.option(
    "--max-rate", type=_byte_rate, default="200MB/s", show_default=True, metavar="RATE", help="Read limit, or off."
)
@click.option("--full", is_flag=True, help="Write every file again, instead of reusing those of earlier backups.")
@pass_run
@_as_failure()
def create(run: Run, url: str, max_rate: int, full: bool) -> None:
    """Back up all shards as of one instant, while the cluster keeps serving."""
    from tallymq.cli.backup.creating import create_backup

    manifest, copier = create_backup(run, _repository(url), bytes_per_s=max_rate, full=full)
    item = {**_item(manifest), "read_bytes": copier.read_bytes, "written_bytes": copier.written_bytes}
    run.printer.one(item, (*COLUMNS, _size_column("WRITTEN", "written_bytes")))


@backup.command("list", examples=("tallymq backup list /mnt/backups",))
@click.argument("url")
@pass_run
@_as_failure()
def list_backups(run: Run, url: str) -> None:
    """List the backups, oldest first. Needs no server."""
    repository, items = _repository(url), list[Item]()
    ids = repository.ids()

    @_as_failure()
    def read(backup_id: str) -> None:
        items.append(_item(repository.read_manifest(backup_id)))

    try:
        for_each(run, ids, read)
    finally:
        run.printer.list(items, COLUMNS, "" if ids else f"No backups at {repository.storage.url}.")


@backup.command(examples=("tallymq backup verify /mnt/backups", "tallymq backup verify /mnt/backups --all"))
@click.argument("url")
@click.option("--backup", "wanted", metavar="ID", help="The backup to verify.  [default: the latest]")
@click.option("--all", "every", is_flag=True, help="Verify every backup.")
@pass_run
@_as_failure()
def verify(run: Run, url: str, wanted: str | None, every: bool) -> None:
    """Read every file of a backup and compare its checksum. Needs no server."""
    if every and wanted is not None:
        raise click.UsageError("Give either --backup or --all.")
    repository, items, intact = _repository(url), list[Item](), set[str]()
    found = repository.find("latest" if wanted is None else wanted)

    @_as_failure()
    def check(backup_id: str) -> None:
        manifest = repository.read_manifest(backup_id)
        chunks = [chunk for chunk in manifest.chunks() if chunk.sha256 not in intact]
        progress = Progress(run.printer.say, "Verified", sum(chunk.size for chunk in chunks))
        for chunk, _ in zip(chunks, repository.read_chunks(chunks), strict=True):
            intact.add(chunk.sha256)
            progress.add(chunk.size)
        items.append({**_item(manifest), "intact": True})

    try:
        for_each(run, repository.ids() if every else [found], check)
    finally:
        run.printer.list(items, (*COLUMNS, Column("INTACT", "intact")), "")


@backup.command(
    examples=(
        "tallymq backup prune /mnt/backups --keep 7 --yes",
        "tallymq backup prune /mnt/backups --keep-within 30d --dry-run",
    )
)
@click.argument("url")
@click.option("--keep", type=click.IntRange(1), metavar="N", help="Keep the latest N backups.")
@click.option("--keep-within", type=duration, metavar="DURATION", help="Keep those younger than this, and the latest.")
@click.option("--backup", "wanted", metavar="ID", multiple=True, help="Instead, delete this backup; repeatable.")
@click.option("--dry-run", is_flag=True, help="Only show what would be deleted.")
@click.option("--yes", "-y", is_flag=True, help="Do not ask.")
@pass_run
@_as_failure()
def prune(
    run: Run, url: str, keep: int | None, keep_within: int | None, wanted: tuple[str, ...], dry_run: bool, yes: bool
) -> None:
    """Delete old backups, and the files that no remaining backup needs. Needs no server."""
    from tallymq._backup.manifest import id_at

    if bool(wanted) == (keep is not None or keep_within is not None):
        raise click.UsageError("Say either what to keep (--keep, --keep-within) or what to delete (--backup).")
    repository = _repository(url)
    # Without any manifest, the URL may be a mistake, and its files another program's.
    repository.find()
    ids = repository.ids()
    old = sorted(set(map(repository.find, wanted))) or ids[: -(keep or 1)]
    if keep_within is not None:
        old = [each for each in old if each < id_at(max(time.time_ns() // 1_000_000 - keep_within, 0))]
    if old and not dry_run:
        confirm(f"Delete {len(old)} of {len(ids)} backups?", yes=yes)
    freed = sum(repository.unused_chunks(old).values()) if dry_run else repository.prune(old)
    run.printer.one(
        {"deleted": old, "kept": len(ids) - len(old), "freed_bytes": freed, "dry_run": dry_run},
        (Column("DELETED", "deleted"), Column("KEPT", "kept"), _size_column("FREED", "freed_bytes")),
    )
    if dry_run:
        run.printer.say("This was a dry run; nothing was deleted.")
