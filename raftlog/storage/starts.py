"""Counts the starts of a data directory, so that peers can detect a duplicated directory.

`starts.json` holds a random directory ID, the number of the last start and the random run IDs of recent starts. It is
rewritten before any peer is contacted. Its key `other_copy_met_by` names a peer that has seen a duplicate.

One process uses a directory at a time, so two starts share a number only if the directory was copied. A duplicate
counts independently and may soon have the higher number, so it is the run IDs that tell the two apart.
"""

import json
import secrets
from dataclasses import dataclass, replace
from pathlib import Path

from tallymq.raftlog.errors import DirectoryDamaged, DirectoryRefused, how_to_replace
from tallymq.raftlog.storage.disk import replace_file
from tallymq.raftlog.storage.epoch_file import read_epoch

STARTS_FILE = "starts.json"
ID_BYTES = 16
EARLIER_RUNS_MAX = 64
_BYTES_MAX = 4096
_NUMBER_MAX = (1 << 63) - 1


@dataclass(frozen=True, slots=True)
class Start:
    """The directory ID, this start's number, this process's run ID and the run IDs of earlier starts.

    `earlier_runs` is newest first. It is empty after a start by a version that does not record run IDs. `epoch` is
    the cluster epoch of the directory.
    """

    directory: bytes
    number: int
    run: bytes
    earlier_runs: tuple[bytes, ...] = ()
    epoch: int = 0


@dataclass(frozen=True, slots=True)
class _Record:
    directory: bytes
    starts: int = 0
    runs: tuple[bytes, ...] = ()
    duplicate_seen_by: str = ""


def count_start(folder: Path) -> Start:
    """Durably record a start with this directory, which must be locked. Blocks.

    Raises DirectoryDamaged if the file is invalid, and DirectoryRefused if it cannot be written.
    """
    last = _read(folder / STARTS_FILE)
    start = Start(last.directory, last.starts + 1, secrets.token_bytes(ID_BYTES), last.runs, read_epoch(folder).epoch)
    _write(folder, replace(last, starts=start.number, runs=(start.run, *last.runs)[:EARLIER_RUNS_MAX]))
    return start


def note_duplicate(folder: Path, peer: str) -> None:
    """Durably record that a peer has seen a duplicate directory; "" clears that. Blocks; raises DirectoryRefused."""
    _write(folder, replace(_read(folder / STARTS_FILE), duplicate_seen_by=peer))


def check_not_duplicate(folder: Path, node: str) -> None:
    """Raise DirectoryRefused if a duplicate was recorded or the file is unreadable. Blocks."""
    if peer := _read(folder / STARTS_FILE).duplicate_seen_by:
        raise DirectoryRefused(explain_duplicate(folder, node, peer))


def explain_duplicate(folder: Path, node: str, peer: str) -> str:
    """Explain why the node refuses a duplicated directory and what to do. It cannot tell which is the original."""
    return (
        f"The data directory {folder} is one of two copies that {node} has run with: node {peer} has seen the other, "
        f"and this one lacks what the other acknowledged. Unless this one is the duplicate and {node} still has the "
        f"original, {how_to_replace(node)}."
    )


def _write(folder: Path, record: _Record) -> None:
    written = {"directory": record.directory.hex(), "starts": record.starts, "runs": [run.hex() for run in record.runs]}
    if record.duplicate_seen_by:
        written["other_copy_met_by"] = record.duplicate_seen_by
    try:
        replace_file(folder / STARTS_FILE, json.dumps(written).encode() + b"\n")
    except OSError as error:
        raise DirectoryRefused(f"The data directory {folder} cannot be written: {error.strerror}.") from error


def _read(path: Path) -> _Record:
    try:
        with path.open("rb") as file:
            found = json.loads(file.read(_BYTES_MAX))
        directory, number = bytes.fromhex(found["directory"]), found["starts"]
        runs, duplicate_seen_by = tuple(map(bytes.fromhex, found.get("runs", ()))), found.get("other_copy_met_by", "")
    except FileNotFoundError:
        return _Record(secrets.token_bytes(ID_BYTES))
    except OSError as error:
        # This may be only a permission problem, so do not report damage.
        raise DirectoryRefused(f"The file {path} cannot be read: {error.strerror}.") from error
    except (ValueError, TypeError, KeyError, RecursionError) as error:
        raise _unknown(path) from error
    if type(number) is not int or not 0 < number < _NUMBER_MAX or type(duplicate_seen_by) is not str:
        raise _unknown(path)
    if len(runs) > EARLIER_RUNS_MAX or any(len(drawn) != ID_BYTES for drawn in (directory, *runs)):
        raise _unknown(path)
    return _Record(directory, number, runs, duplicate_seen_by)


def _unknown(path: Path) -> DirectoryDamaged:
    return DirectoryDamaged(f"The file {path} cannot be read.")
