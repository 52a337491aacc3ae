"""A node's data directory: locked by one process at a time, and stamped with its owner before it holds any data.

tallymq.lock   held with flock while a process uses the directory
node.json      format version, cluster, node, bootstrap members, shard count and replication factor; written once,
               at the first start
starts.json    the start counter, see `starts`
epoch.json     the cluster epoch, see `epoch_file`
log/           the log segments and their high mark
state/         the store
"""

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
from tallymq.raftlog.storage.disk import free_bytes, replace_file, synchronize_folder
from tallymq.raftlog.storage.epoch_file import EPOCH_FILES

FORMAT_VERSION = 1
PARTIAL_REPLICATION_FORMAT_VERSION = 2
"""Used when shards are on only some of the nodes. A version unaware of that would bootstrap different members."""
LOST_AND_FOUND = "lost+found"
"""ext4 creates this at the root of every file system."""
_LOCK = "tallymq.lock"
_BOOTSTRAP_MEMBERS = "founders"
"""Their key in the identity file, which is part of its format."""
_IDENTITY = "node.json"
_IDENTITY_BYTES_MAX = 64 * 1024
_MIB = 1 << 20


@dataclass(frozen=True)
class DirectoryIdentity:
    """The identity that the settings expect the data directory to have."""

    folder: Path
    node: str
    cluster: str
    shard_count: int
    replication_factor: int
    bootstrap_members: Sequence[str]

    def check(self) -> bool:
        """Return whether the directory is already set up for this node. Read-only; raises DirectoryRefused."""
        found = _read_identity(self.folder)
        if found is None:
            return False
        if found.get("format") not in (FORMAT_VERSION, PARTIAL_REPLICATION_FORMAT_VERSION):
            raise DirectoryFormatUnknown(
                f"The data directory {self.folder} has format {found.get('format')}, this version of TallyMQ uses "
                f"{PARTIAL_REPLICATION_FORMAT_VERSION}: start the version that wrote it."
            )
        if (found.get("cluster"), found.get("node")) != (self.cluster, self.node):
            raise DirectoryOfAnotherNode(
                f"The data directory {self.folder} belongs to node {found.get('node')!r} of cluster "
                f"{found.get('cluster')!r}, this is node {self.node!r} of cluster {self.cluster!r}: "
                "start with the other folder or the other name."
            )
        shard_count = found.get("shard_count")
        # Too low a shard count would silently omit shards. Every release writes the count, so a file without it was
        # edited or damaged.
        if not isinstance(shard_count, int) or isinstance(shard_count, bool):
            raise DirectoryDamaged(
                f"The file {self.folder / _IDENTITY} does not say how many shards this node has (shard_count)."
            )
        if shard_count != self.shard_count:
            raise DirectoryOfAnotherNode(
                f"The data directory {self.folder} was made with shards = {shard_count}, the settings say "
                f"{self.shard_count}: set it back; `tallymq shard add` adds shards, and the setting stays as it was."
            )
        # Stored data: the identity file has the replication factor as `copies`.
        self._check_replication_factor(VOTERS_MAX if found["format"] == FORMAT_VERSION else found.get("copies"))
        self._check_bootstrap_members(found.get(_BOOTSTRAP_MEMBERS))
        return True

    def _check_replication_factor(self, replication_factor: object) -> None:
        """Reject a changed replication factor, because it determines each shard's initial members."""
        if not isinstance(replication_factor, int) or isinstance(replication_factor, bool):
            raise DirectoryDamaged(
                f"The file {self.folder / _IDENTITY} does not say how many replicas a shard has (copies)."
            )
        if replication_factor != self.replication_factor:
            raise DirectoryOfAnotherNode(
                f"The data directory {self.folder} was made with replication_factor = {replication_factor}, "
                f"the settings say {self.replication_factor}: set it back; `tallymq shard set-replication-factor` "
                "changes the factor, and the setting stays as it was."
            )

    def _check_bootstrap_members(self, bootstrap_members: object) -> None:
        """Reject a changed set of bootstrap members.

        They are the membership until the log holds a configuration. With fewer of them, this node could form a quorum
        alone and acknowledge writes that the others never see.
        """
        if not isinstance(bootstrap_members, list) or not all(isinstance(name, str) for name in bootstrap_members):
            raise DirectoryDamaged(f"The file {self.folder / _IDENTITY} does not list the bootstrap members.")
        expected = sorted(self.bootstrap_members)
        if not bootstrap_members and expected:
            raise DirectoryOfAnotherNode(
                f"The data directory {self.folder} was made by a node that joined its cluster, or was replaced; the "
                f"settings say that it is a bootstrap member ({', '.join(expected)}): start it with `tallymqd "
                f"--data {self.folder}`, without --config, or set `joins = true`."
            )
        if bootstrap_members != expected:
            made = f"with the members {', '.join(bootstrap_members)}"
            say = f"say {', '.join(expected)}" if expected else "say that it joins one"
            raise DirectoryOfAnotherNode(
                f"The data directory {self.folder} was made {made}, the settings {say}: the bootstrap members must "
                "never change, set it back; change the membership with `tallymq node add|remove|replace`."
            )


class DataDirectory:
    """An open data directory. Opening fails only with DirectoryRefused, whose message is one clear sentence."""

    def __init__(
        self,
        folder: Path,
        *,
        node: str,
        cluster: str,
        shard_count: int,
        bootstrap_members: Sequence[str],
        replication_factor: int = VOTERS_MAX,
        free_bytes_min: int = 0,
    ) -> None:
        """Create the directory if missing, lock it and check its identity. A rejected directory keeps its contents.

        `bootstrap_members` names the bootstrap members, and is empty if this node joined an existing cluster.

        Raises:
            DirectoryInUse: Another process holds the lock.
            DirectoryOfAnotherNode: The node, cluster, bootstrap members, shard count or replication factor differ.
            DirectoryFormatUnknown: The format is unknown, or the directory holds unrelated files.
            DirectoryFull: The directory is new and less than `free_bytes_min` is free. An existing one opens however
                full the disk is, because only a running node can reclaim space.
        """
        self.folder = folder
        self._identity = DirectoryIdentity(folder, node, cluster, shard_count, replication_factor, bootstrap_members)
        try:
            folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            # Check before creating the lock file, which is never removed, so an unrelated directory is left untouched.
            refuse_foreign(folder)
            self._lock: int | None = _lock(folder)
        except OSError as error:
            raise DirectoryRefused(f"The data directory {folder} cannot be used: {error.strerror}.") from error
        try:
            self.is_new = not self._identity.check()
            if self.is_new:
                self._check_free_space(free_bytes_min)
        except BaseException:
            self.close()
            raise

    @property
    def log_folder(self) -> Path:
        """The directory of the log segments."""
        return self.folder / "log"

    @property
    def state_folder(self) -> Path:
        """The directory of the store."""
        return self.folder / "state"

    def _check_free_space(self, free_bytes_min: int) -> None:
        free = free_bytes(self.folder)
        if free < free_bytes_min:
            raise DirectoryFull(
                f"The disk of {self.folder} has {free // _MIB} MiB free, a new node needs "
                f"{-(-free_bytes_min // _MIB)} MiB to start: free some space."
            )

    def mark_set_up(self) -> None:
        """Durably write the identity file. Call once the store and log exist, so that losing them is detected."""
        identity: dict[str, object] = {
            "format": FORMAT_VERSION,
            "cluster": self._identity.cluster,
            "node": self._identity.node,
            "shard_count": self._identity.shard_count,
            _BOOTSTRAP_MEMBERS: sorted(self._identity.bootstrap_members),
        }
        if self._identity.replication_factor != VOTERS_MAX:
            identity |= {"format": PARTIAL_REPLICATION_FORMAT_VERSION, "copies": self._identity.replication_factor}
        try:
            replace_file(self.folder / _IDENTITY, json.dumps(identity, indent=1).encode() + b"\n")
            synchronize_folder(self.folder.parent)
        except OSError as error:
            raise DirectoryRefused(f"The data directory {self.folder} cannot be written: {error.strerror}.") from error
        self.is_new = False

    def close(self) -> None:
        """Release the lock. Idempotent."""
        if self._lock is not None:
            lock, self._lock = self._lock, None
            os.close(lock)


_UNFINISHED_SETUP_FILES = frozenset(
    {_LOCK, f"{_IDENTITY}.draft", "log", "state", "node.toml", "certificates", LOST_AND_FOUND, *EPOCH_FILES}
)
"""A joining node has `node.toml` and `certificates` before its directory is set up."""


def refuse_foreign(folder: Path) -> None:
    """Reject a directory that has no identity file and contains unrelated files."""
    names = {path.name for path in folder.iterdir()}
    strange = sorted(names - _UNFINISHED_SETUP_FILES)
    if strange and _IDENTITY not in names:
        raise DirectoryFormatUnknown(
            f"The folder {folder} contains unrelated files ({strange[0]}) and no {_IDENTITY}: "
            "give this node a folder of its own."
        )


def owner_of(folder: Path) -> tuple[str, list[str]]:
    """Return the node that a directory belongs to, and its bootstrap members. Raises DirectoryRefused."""
    found = _read_identity(folder)
    if found is None:
        raise DirectoryRefused(f"{folder} is not the data directory of a node: it has no {_IDENTITY}.")
    return str(found.get("node")), found.get(_BOOTSTRAP_MEMBERS, [])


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
        # This may be only a permission problem, so do not report damage.
        raise DirectoryRefused(f"The file {folder / _IDENTITY} cannot be read: {error.strerror}.") from error
    except (ValueError, RecursionError) as error:
        raise DirectoryDamaged(f"The file {folder / _IDENTITY} cannot be read.") from error
    if not isinstance(found, dict):
        raise DirectoryDamaged(f"The file {folder / _IDENTITY} was not written by TallyMQ.")
    return found
