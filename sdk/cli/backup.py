"""The commands of `tallymq backup`."""

from collections.abc import Iterator
from contextlib import contextmanager

import click

from tallymq._base.formats import size_text
from tallymq._shared.backup.errors import BackupError
from tallymq.admin import backups
from tallymq.admin.backups import BYTES_PER_S_MIN, backup_of, open_repository
from tallymq.cli.command import Group, Run, confirm, for_each, pass_run
from tallymq.cli.failure import refused_here
from tallymq.cli.printer import Column, Item, item_of
from tallymq.cli.values import duration, size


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
def as_failure() -> Iterator[None]:
    """Report the errors of the storage, for the commands that need no server."""
    try:
        yield
    except BackupError as error:
        raise refused_here(error.name, str(error), writes=False) from None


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
def create(run: Run, url: str, max_rate: int, full: bool) -> None:
    """Back up all shards as of one instant, while the cluster keeps serving."""
    made = run.reader.create_backup(url, bytes_per_s=max_rate, full=full, progress=run.printer.say)
    item = item_of(made.backup, read_bytes=made.read_bytes, written_bytes=made.written_bytes)
    run.printer.one(item, (*COLUMNS, _size_column("WRITTEN", "written_bytes")))


@backup.command("list", examples=("tallymq backup list /mnt/backups",))
@click.argument("url")
@pass_run
@as_failure()
def list_backups(run: Run, url: str) -> None:
    """List the backups, oldest first. Needs no server."""
    repository = open_repository(url)

    @as_failure()
    def read(backup_id: str) -> Item:
        return item_of(backup_of(repository.read_manifest(backup_id)))

    if not for_each(run, repository.ids(), read, COLUMNS) and not run.printer.for_programs:
        run.printer.say(f"No backups at {repository.storage.url}.")


@backup.command(examples=("tallymq backup verify /mnt/backups", "tallymq backup verify /mnt/backups --all"))
@click.argument("url")
@click.option("--backup", "wanted", metavar="ID", help="The backup to verify.  [default: the latest]")
@click.option("--all", "every", is_flag=True, help="Verify every backup.")
@pass_run
@as_failure()
def verify(run: Run, url: str, wanted: str | None, every: bool) -> None:
    """Read every file of a backup and compare its checksum. Needs no server."""
    if every and wanted is not None:
        raise click.UsageError("Give either --backup or --all.")
    repository, intact = open_repository(url), set[str]()
    found = repository.find("latest" if wanted is None else wanted)

    @as_failure()
    def check(backup_id: str) -> Item:
        return item_of(backup_of(repository.verify(backup_id, intact, run.printer.say)), intact=True)

    for_each(run, repository.ids() if every else [found], check, (*COLUMNS, Column("INTACT", "intact")))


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
@as_failure()
def prune(
    run: Run, url: str, keep: int | None, keep_within: int | None, wanted: tuple[str, ...], dry_run: bool, yes: bool
) -> None:
    """Delete old backups, and the files that no remaining backup needs. Needs no server."""
    if bool(wanted) == (keep is not None or keep_within is not None):
        raise click.UsageError("Say either what to keep (--keep, --keep-within) or what to delete (--backup).")
    repository = open_repository(url)
    old = repository.select_old(wanted, keep or 1, keep_within)
    if old and not dry_run:
        confirm(f"Delete {len(old)} of {len(repository.ids())} backups?", yes=yes)
    run.printer.one(
        item_of(backups.prune(repository, old, dry_run=dry_run), dry_run=dry_run),
        (Column("DELETED", "deleted"), Column("KEPT", "kept"), _size_column("FREED", "freed_bytes")),
    )
    if dry_run:
        run.printer.say("This was a dry run; nothing was deleted.")
