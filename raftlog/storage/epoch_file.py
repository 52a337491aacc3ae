"""`epoch.json`: the cluster epoch that a data directory belongs to. Without the file, the epoch is 0."""

from pathlib import Path
from typing import Annotated

import msgspec

from tallymq.raftlog.errors import DirectoryDamaged, DirectoryRefused
from tallymq.raftlog.storage.disk import replace_file

EPOCH_FILE = "epoch.json"
EPOCH_FILES = (EPOCH_FILE, f"{EPOCH_FILE}.draft")
EPOCH_MAX = 1 << 46
"""In the year 4199. Lease tokens count up from the epoch times 2^16, and must fit a signed 64-bit integer."""
_BYTES_MAX = 4096


class EpochRecord(msgspec.Struct, frozen=True, omit_defaults=True):
    """The contents of the file.

    Attributes:
        epoch: When the cluster was last restored or recovered, in Unix milliseconds.
        unfinished: The `tallymqd` command that is rewriting the directory, or "".
        is_merging: That command is still collecting replicas, and `epoch` is the old one.
        fenced_by: A member that has moved on to a later epoch, or "".
    """

    epoch: Annotated[int, msgspec.Meta(ge=0, le=EPOCH_MAX)]
    unfinished: str = ""
    is_merging: bool = False
    fenced_by: str = ""


def read_epoch(folder: Path) -> EpochRecord:
    """Return a directory's record. Raises DirectoryRefused."""
    path = folder / EPOCH_FILE
    try:
        with path.open("rb") as file:
            return msgspec.json.decode(file.read(_BYTES_MAX), type=EpochRecord)
    except FileNotFoundError:
        return EpochRecord(0)
    except OSError as error:
        raise DirectoryRefused(f"The file {path} cannot be read: {error.strerror}.") from error
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise DirectoryDamaged(f"The file {path} cannot be read.") from error


def write_epoch(folder: Path, record: EpochRecord) -> None:
    """Replace the record atomically and durably. Raises DirectoryRefused."""
    try:
        replace_file(folder / EPOCH_FILE, msgspec.json.encode(record) + b"\n")
    except OSError as error:
        raise DirectoryRefused(f"The data directory {folder} cannot be written: {error.strerror}.") from error


def check_may_start(folder: Path, node: str) -> None:
    """Raise DirectoryRefused if the directory is half rewritten, or fenced."""
    record = read_epoch(folder)
    if record.unfinished:
        raise DirectoryRefused(f"`tallymqd {record.unfinished}` has not finished in {folder}: run it again.")
    if record.fenced_by:
        raise DirectoryRefused(explain_fenced(folder, node, record.fenced_by))


def explain_fenced(folder: Path, node: str, peer: str) -> str:
    """Explain why a member of an earlier epoch does not run, and what to do."""
    return (
        f"The data directory {folder} is from an earlier epoch: node {peer} has been recovered or restored since. "
        f"Move it aside. After a recovery, join again with `tallymq node add {node}`. After a restore, restore this "
        f"node with the same epoch as {peer}."
    )
