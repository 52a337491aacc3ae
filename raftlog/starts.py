"""How often a process was started with a data directory: by it the peers tell a copy from the one it was made of.

starts.json   an id, drawn when the file is made, the number of the last start, and what the last starts drew (their
              runs); rewritten before anyone is talked to. `old_copy_by` is the node that found it to be an old copy

A directory is used by one process at a time, so no two starts have the same number, unless it was copied. A copy counts
on by itself, and soon has the higher number: it is the runs that tell the two apart (decision 0050).
"""

from __future__ import annotations

import json
import os
import secrets
from dataclasses import dataclass, replace
from pathlib import Path

from tallymq.raftlog.disk import synchronize_folder
from tallymq.raftlog.errors import DirectoryDamaged, DirectoryRefused

STARTS_FILE = "starts.json"
ID_BYTES = 16
EARLIER_RUNS_MAX = 64
_BYTES_MAX = 4096
_NUMBER_MAX = (1 << 63) - 1


@dataclass(frozen=True, slots=True)
class Start:
    """The directory's id, which start of it this is, what this process alone has drawn, and those before it did.

    `earlier_runs` has the latest first, and none of before a start by a version that did not keep them.
    """

    directory: bytes
    number: int
    run: bytes
    earlier_runs: tuple[bytes, ...] = ()


@dataclass(frozen=True, slots=True)
class _Record:
    directory: bytes
    starts: int = 0
    runs: tuple[bytes, ...] = ()
    old_copy_by: str = ""


def count_start(folder: Path, node: str) -> Start:
    """Note durably that a process starts with this directory, which must be locked; blocking.

    Raises DirectoryDamaged where the file is not one of ours, DirectoryRefused where it cannot be written, or the
    directory is known to be an old copy.
    """
    last = _read(folder / STARTS_FILE)
    if last.old_copy_by:
        raise DirectoryRefused(why_old_copy(folder, node, last.old_copy_by))
    start = Start(last.directory, last.starts + 1, secrets.token_bytes(ID_BYTES), last.runs)
    _write(folder, _Record(start.directory, start.number, (start.run, *last.runs)[:EARLIER_RUNS_MAX]))
    return start


def note_old_copy(folder: Path, peer: str) -> None:
    """Note durably that nobody starts with this directory again; blocking. Raises DirectoryRefused where it cannot."""
    _write(folder, replace(_read(folder / STARTS_FILE), old_copy_by=peer))


def why_old_copy(folder: Path, node: str, peer: str) -> str:
    """Return why a node does not run with this directory, and what to do."""
    return (
        f"The data directory {folder} is an old copy: node {peer} has talked with {node} on another one, and what was "
        f"promised there is not known here. Start {node} with that other directory; where it is lost, run `tallymq "
        f"node replace {node} {node}`, and start it anew with the command that this prints, with an empty data "
        "directory."
    )


def _write(folder: Path, record: _Record) -> None:
    written = {"directory": record.directory.hex(), "starts": record.starts, "runs": [run.hex() for run in record.runs]}
    if record.old_copy_by:
        written["old_copy_by"] = record.old_copy_by
    draft = folder / f"{STARTS_FILE}.draft"
    try:
        with draft.open("wb") as file:
            file.write(json.dumps(written).encode() + b"\n")
            file.flush()
            os.fsync(file.fileno())
        draft.replace(folder / STARTS_FILE)
        synchronize_folder(folder)
    except OSError as error:
        raise DirectoryRefused(f"The data directory {folder} cannot be written: {error.strerror}.") from error


def _read(path: Path) -> _Record:
    try:
        with path.open("rb") as file:
            found = json.loads(file.read(_BYTES_MAX))
        directory, number = bytes.fromhex(found["directory"]), found["starts"]
        runs, old_copy_by = tuple(map(bytes.fromhex, found.get("runs", ()))), found.get("old_copy_by", "")
    except FileNotFoundError:
        return _Record(secrets.token_bytes(ID_BYTES))
    except OSError as error:
        # Perhaps of rights alone: nothing is lost as far as anybody knows.
        raise DirectoryRefused(f"The file {path} cannot be read: {error.strerror}.") from error
    except (ValueError, TypeError, KeyError, RecursionError) as error:
        raise _unknown(path) from error
    if type(number) is not int or not 0 < number < _NUMBER_MAX or type(old_copy_by) is not str:
        raise _unknown(path)
    if len(runs) > EARLIER_RUNS_MAX or any(len(drawn) != ID_BYTES for drawn in (directory, *runs)):
        raise _unknown(path)
    return _Record(directory, number, runs, old_copy_by)


def _unknown(path: Path) -> DirectoryDamaged:
    return DirectoryDamaged(f"The file {path} cannot be read.")
