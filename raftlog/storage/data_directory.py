"""A node's folder: held by one process at a time, and marked with whose it is before anything is stored in it.

tallymq.lock   held with flock while a process uses the folder
node.json      cluster, its founders, node, numbers of shards and of their copies, and format version, written once, at
               the first start
starts.json    which start of the directory this is, see `starts`
log/           the segments of the log
state/         the store
"""

from __future__ import annotations

import fcntl
import json
import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tallymq.raftlog.errors import (
    DirectoryDamaged,
    DirectoryFormatUnknown,
    DirectoryFull,
    DirectoryInUse,
    DirectoryOfAnotherNode,
    DirectoryRefused,
)
from tallymq.raftlog.membership import VOTERS_MAX
from tallymq.raftlog.storage import system_calls
from tallymq.raftlog.storage.disk import free_bytes, synchronize_folder

FORMAT_VERSION = 1
SPREAD_FORMAT_VERSION = 2
"""Of a cluster whose shards are on some of the nodes only: a version that does not know that would found others."""
LOST_AND_FOUND = "lost+found"
"""Lies wherever a disk of its own begins: ext4 makes it."""
_LOCK = "tallymq.lock"
_IDENTITY = "node.json"
_IDENTITY_BYTES_MAX = 64 * 1024
_MIB = 1 << 20


@dataclass(frozen=True)
class DirectoryIdentity:
    """What the settings say a data directory belongs to."""

    folder: Path
    node: str
    cluster: str
    shard_count: int
    copies: int
    founders: Sequence[str]

    def check(self) -> bool:
        """Return whether the folder was set up before, for this node. Only reads; raises DirectoryRefused."""
        found = _read_identity(self.folder)
        if found is None:
            return False
        if found.get("format") not in (FORMAT_VERSION, SPREAD_FORMAT_VERSION):
            raise DirectoryFormatUnknown(
                f"The data directory {self.folder} has format {found.get('format')}, this version of TallyMQ uses "
                f"{SPREAD_FORMAT_VERSION}: start the version that wrote it."
            )
        if (found.get("cluster"), found.get("node")) != (self.cluster, self.node):
            raise DirectoryOfAnotherNode(
                f"The data directory {self.folder} belongs to node {found.get('node')!r} of cluster "
                f"{found.get('cluster')!r}, this is node {self.node!r} of cluster {self.cluster!r}: "
                "start with the other folder or the other name."
            )
        shard_count = found.get("shard_count")
        # Without it nobody knows how many shards there are, and with too few some would be left out without a word. No
        # release wrote a folder that does not say; so such a file was changed by hand, or is damaged.
        if not isinstance(shard_count, int) or isinstance(shard_count, bool):
            raise DirectoryDamaged(
                f"The file {self.folder / _IDENTITY} does not say how many shards this node has (shard_count)."
            )
        if shard_count != self.shard_count:
            raise DirectoryOfAnotherNode(
                f"The data directory {self.folder} was made with shards = {shard_count}, the settings say "
                f"{self.shard_count}: the number is fixed when the cluster is made, set it back."
            )
        self._check_copies(VOTERS_MAX if found["format"] == FORMAT_VERSION else found.get("copies"))
        self._check_founders(found.get("founders"))
        return True

    def _check_copies(self, copies: object) -> None:
        """Refuse another number of copies: who the founding members of a shard are follows from it."""
        if not isinstance(copies, int) or isinstance(copies, bool):
            raise DirectoryDamaged(
                f"The file {self.folder / _IDENTITY} does not say how many copies a shard has (copies)."
            )
        if copies != self.copies:
            raise DirectoryOfAnotherNode(
                f"The data directory {self.folder} was made with copies = {copies}, the settings say {self.copies}: "
                "the number is fixed when the cluster is made, set it back."
            )

    def _check_founders(self, founders: object) -> None:
        """Refuse other founders than those it was set up with.

        Until the log names members the founders are the members: with fewer of them than before this node could be a
        majority of its own, and acknowledge what the others never hear of.
        """
        if not isinstance(founders, list) or not all(isinstance(name, str) for name in founders):
            raise DirectoryDamaged(
                f"The file {self.folder / _IDENTITY} does not say who founded the cluster (founders)."
            )
        expected = sorted(self.founders)
        if not founders and expected:
            raise DirectoryOfAnotherNode(
                f"The data directory {self.folder} was made by a node that joined its cluster, or was replaced; the "
                f"settings say that it is one of the founders ({', '.join(expected)}): start it with `tallymqd "
                f"--data {self.folder}`, without --config, or set `joins = true`."
            )
        if founders != expected:
            made = f"with the members {', '.join(founders)}"
            say = f"say {', '.join(expected)}" if expected else "say that it joins one"
            raise DirectoryOfAnotherNode(
                f"The data directory {self.folder} was made {made}, the settings {say}: who founded the cluster stays "
                "in the settings for ever, set it back; nodes come and go with `tallymq node add|remove|replace`."
            )


class DataDirectory:
    """An opened data directory. Every error of opening is a DirectoryRefused whose text is one clear sentence."""

    def __init__(
        self,
        folder: Path,
        *,
        node: str,
        cluster: str,
        shard_count: int,
        founders: Sequence[str],
        copies: int = VOTERS_MAX,
        free_bytes_min: int = 0,
    ) -> None:
        """Lock the folder, made if missing, and check whose it is; a refused one keeps what it held.

        `founders`: names of the nodes that founded the cluster, none where this node joined it. DirectoryInUse,
        DirectoryOfAnotherNode (also where it was made with other founders, or other numbers of shards or of copies),
        DirectoryFormatUnknown, or, for a folder that is new, DirectoryFull where fewer than `free_bytes_min` bytes of
        disk are free. One that has data is opened however little room there is: only then can it give some back.
        """
        self.folder = folder
        self._identity = DirectoryIdentity(folder, node, cluster, shard_count, copies, founders)
        try:
            folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            # Before the lock is made, and never removed again: a folder of somebody else's stays as it was.
            refuse_foreign(folder)
            self._lock: int | None = _lock(folder)
        except OSError as error:
            raise DirectoryRefused(f"The data directory {folder} cannot be used: {error.strerror}.") from error
        try:
            self.is_new = not self._identity.check()
            if self.is_new:
                self._check_room(free_bytes_min)
        except BaseException:
            self.close()
            raise

    @property
    def log_folder(self) -> Path:
        """Where the segments are."""
        return self.folder / "log"

    @property
    def state_folder(self) -> Path:
        """Where the store is."""
        return self.folder / "state"

    def _check_room(self, free_bytes_min: int) -> None:
        free = free_bytes(self.folder)
        if free < free_bytes_min:
            raise DirectoryFull(
                f"The disk of {self.folder} has {free // _MIB} MiB free, a new node needs "
                f"{-(-free_bytes_min // _MIB)} MiB to start: free some."
            )

    def mark_set_up(self) -> None:
        """Write whose folder this is, durably; called once store and log exist, so that their loss is noticed later."""
        identity: dict[str, object] = {
            "format": FORMAT_VERSION,
            "cluster": self._identity.cluster,
            "node": self._identity.node,
            "shard_count": self._identity.shard_count,
            "founders": sorted(self._identity.founders),
        }
        if self._identity.copies != VOTERS_MAX:
            identity |= {"format": SPREAD_FORMAT_VERSION, "copies": self._identity.copies}
        draft = self.folder / f"{_IDENTITY}.draft"
        try:
            with draft.open("wb") as file:
                file.write(json.dumps(identity, indent=1).encode() + b"\n")
                file.flush()
                system_calls.synchronize(file.fileno())
            draft.replace(self.folder / _IDENTITY)
            synchronize_folder(self.folder)
            synchronize_folder(self.folder.parent)
        except OSError as error:
            raise DirectoryRefused(f"The data directory {self.folder} cannot be written: {error.strerror}.") from error
        self.is_new = False

    def close(self) -> None:
        """Let another process use the folder; idempotent."""
        if self._lock is not None:
            lock, self._lock = self._lock, None
            os.close(lock)


_OF_AN_UNFINISHED_SETUP = frozenset(
    {_LOCK, f"{_IDENTITY}.draft", "log", "state", "node.toml", "certificates", LOST_AND_FOUND}
)
"""`node.toml` and `certificates` lie there before a node that joins a cluster is set up."""


def refuse_foreign(folder: Path) -> None:
    """Refuse a folder that was not set up and holds what no node leaves there before it is."""
    names = {path.name for path in folder.iterdir()}
    strange = sorted(names - _OF_AN_UNFINISHED_SETUP)
    if strange and _IDENTITY not in names:
        raise DirectoryFormatUnknown(
            f"The folder {folder} holds other things ({strange[0]}) and no {_IDENTITY}: "
            "give this node a folder of its own."
        )


def _lock(folder: Path) -> int:
    descriptor = os.open(folder / _LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as error:
        os.close(descriptor)
        raise DirectoryInUse(
            f"The data directory {folder} is in use by another process: stop that one, or use another folder."
        ) from error
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


def _read_identity(folder: Path) -> dict[str, Any] | None:
    try:
        with (folder / _IDENTITY).open("rb") as file:
            found = json.loads(file.read(_IDENTITY_BYTES_MAX))
    except FileNotFoundError:
        return None
    except OSError as error:
        # Perhaps of rights alone: nothing is lost as far as anybody knows.
        raise DirectoryRefused(f"The file {folder / _IDENTITY} cannot be read: {error.strerror}.") from error
    except (ValueError, RecursionError) as error:
        raise DirectoryDamaged(f"The file {folder / _IDENTITY} cannot be read.") from error
    if not isinstance(found, dict):
        raise DirectoryDamaged(f"The file {folder / _IDENTITY} is not of TallyMQ.")
    return found
