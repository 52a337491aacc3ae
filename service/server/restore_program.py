"""Fills the empty data directory of a node from a backup. Give it the settings that the node will start with.

For several nodes, run it on one of them first. It prints the options for the others.
"""

import argparse
import hashlib
import re
import shlex
import shutil
from collections.abc import Iterator, Sequence
from pathlib import Path

from tallymq._shared.backup.epochs import record_restored, restored_nodes
from tallymq._shared.backup.errors import BackupError
from tallymq._shared.backup.manifest import Chunk, Manifest, encode_manifest
from tallymq._shared.backup.progress import Progress
from tallymq._shared.backup.repository import Repository
from tallymq._shared.backup.storage import Storage, open_storage
from tallymq.proto.refusals import BY_NAME, Error
from tallymq.raftlog.apply.state_format import JUMPS_FORMAT, STATE_FORMAT_MAX, check_format
from tallymq.raftlog.errors import DirectoryFull
from tallymq.raftlog.node.opening import close, open_node
from tallymq.raftlog.offline.epoch import AHEAD_MS_MAX, begin_epoch, holds, new_epoch
from tallymq.raftlog.offline.loading import load_bodies, load_state
from tallymq.raftlog.settings import HostSettings
from tallymq.raftlog.storage.disk import free_bytes, synchronize_folder
from tallymq.raftlog.storage.epoch_file import EPOCH_FILE, EpochRecord, read_epoch, write_epoch
from tallymq.service.bootstrap.files import DirectoryUnusable, held
from tallymq.service.config.settings import ServerSettings, SettingsError
from tallymq.service.observability import logs
from tallymq.service.server.local_cluster import check_fixed_settings, nodes_of, prepare
from tallymq.service.server.node import host_settings
from tallymq.service.server.preflight import check_settings
from tallymq.service.server.program import FAILURE, OK, USAGE, complain, say
from tallymq.txn.epochs.begin import needs_jump

NODE_FILES = ("starts.json", "starts.json.draft", "node.json")
"""In the order of their deletion: without node.json, the others would count as unrelated files."""
NODE_FOLDERS = ("log", "state")
RESTORE_RULES = 3
"""Raise it when a restore makes another state of the same backup, so that nodes cannot mix the two."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of `tallymqd restore`."""
    parser.add_argument("url", metavar="URL", help="a directory or s3://BUCKET/PREFIX")
    parser.add_argument("--backup", metavar="ID", default="latest", help="see `tallymq backup list` (latest)")
    parser.add_argument("--epoch", help="as printed by the restore of the first node")


def run(given: argparse.Namespace, settings: ServerSettings) -> int:
    """Restore a node, or all nodes of `--processes`. Return the exit code. Raises SettingsError, RaftLogError."""
    if settings.gateway or settings.joins:
        raise SettingsError("a restore needs the settings of a new cluster, not of a gateway or of a node that joined")
    if given.epoch is not None and given.backup.strip().lower() == "latest":
        raise SettingsError("--epoch needs --backup ID, because all nodes must restore the same backup")
    logs.set_up("error")
    try:
        storage = open_storage(given.url)
        repository = Repository(storage)
        manifest = repository.read_manifest(repository.find(given.backup))
        epoch = _choose_epoch(manifest, given.epoch)
        if given.epoch is not None:
            _check_epoch_unused(storage, epoch, settings)
        remarks = _restore(repository, manifest, settings, epoch)
        _record_epoch(storage, epoch, settings)
    except BackupError as error:
        complain(f"{error} {BY_NAME[error.name].hint}")
        return USAGE if error.name == Error.BACKUP_URL_INVALID else FAILURE
    except (DirectoryUnusable, OSError) as error:
        complain(str(error))
        return FAILURE
    for line in remarks:
        say(line)
    # Stored data: such a backup gets a newer format, so that its age expires nothing.
    lacks_jumps = max(shard.state_format for shard in manifest.shards) < JUMPS_FORMAT
    if lacks_jumps and needs_jump(max(shard.time_ms for shard in manifest.shards), epoch):
        say("Versions before 0.4.0 cannot open the restored data. To go back to one, restore with that version.")
    say(f"Restored backup {manifest.id} of cluster {manifest.cluster} into {settings.data}, as epoch {epoch}.")
    if given.epoch is None and (others := [each.node for each in settings.members if each.node != settings.node]):
        say(f"Run this on {', '.join(others)}, adding each node's settings, and then start all nodes:")
        say(f"  tallymqd restore {shlex.quote(given.url)} --backup {manifest.id} --epoch {_token(manifest, epoch)}")
    else:
        say("Start tallymqd with the same settings.")
    return OK


def _token(manifest: Manifest, epoch: int) -> str:
    """Return the value of `--epoch`. Its checksum binds the epoch to one backup, because Raft never compares states."""
    return f"{epoch}-{hashlib.sha256(b'%d %d' % (RESTORE_RULES, epoch) + encode_manifest(manifest)).hexdigest()[:8]}"


def _choose_epoch(manifest: Manifest, token: str | None) -> int:
    # A manifest does not name its epoch, but the terms continue from it.
    previous = max(shard.term for shard in manifest.shards)
    now = new_epoch(max(shard.time_ms for shard in manifest.shards), previous)
    if token is None:
        return now
    found = re.fullmatch(r"(\d{1,20})-\w+", token.strip().lower())
    if not found or found[0] != _token(manifest, int(found[1])):
        raise SettingsError(
            f"--epoch {token} does not belong to backup {manifest.id}: copy both options from the command that the "
            "first node's restore printed, and use the same version of tallymqd"
        )
    if int(found[1]) > now + AHEAD_MS_MAX:
        raise SettingsError(f"--epoch {token} is in the future: check the clocks of this machine and the first node")
    return int(found[1])


def _nodes(settings: ServerSettings) -> Sequence[ServerSettings]:
    return nodes_of(settings) if settings.processes > 1 else (settings,)


def _check_epoch_unused(storage: Storage, epoch: int, settings: ServerSettings) -> None:
    """Raise SettingsError if these nodes, or those of another cluster, were restored into the epoch before."""
    try:
        restored = restored_nodes(storage, epoch)
    except BackupError as error:
        complain(f"warning: cannot check whether the epoch was used before. {error}")
        return
    nodes = _nodes(settings)
    others = {member.node for member in nodes[0].members} - {each.node for each in nodes}
    if used := sorted(restored - others):
        raise SettingsError(
            f"epoch {epoch} was already used to restore {', '.join(used)}, and nothing was changed. Using it again "
            "could lose acknowledged writes and repeat fencing tokens: replace a single node with `tallymq node "
            "replace`, or restore all nodes again, the first without --epoch"
        )


def _record_epoch(storage: Storage, epoch: int, settings: ServerSettings) -> None:
    """A failure is only a warning: backups may be read-only, and a restore must work then too."""
    try:
        record_restored(storage, epoch, [each.node for each in _nodes(settings)])
    except BackupError as error:
        complain(f"warning: cannot record the epoch, so take care never to use it again for this node. {error}")


def _restore(repository: Repository, manifest: Manifest, settings: ServerSettings, epoch: int) -> Sequence[str]:
    """Check all that is cheap to check, then fill the directories. Return the remarks for the operator."""
    nodes = _nodes(settings)
    _check_backup(manifest, nodes[0])
    if read_epoch(settings.data).unfinished != "restore":
        for node in nodes:
            _check_unused(node.data)
        check_settings(settings)
    repository.check_present(manifest)
    if settings.processes > 1:
        return _restore_processes(repository, manifest, settings, epoch)
    _clear(settings.data, epoch)
    return _fill(repository, manifest, host_settings(settings), epoch)


def _restore_processes(
    repository: Repository, manifest: Manifest, settings: ServerSettings, epoch: int
) -> Sequence[str]:
    """Restore all nodes as a unit. Their parent directory stays marked, so none starts until the last is complete."""
    with held(settings.data):
        is_repeated = read_epoch(settings.data).unfinished == "restore"
        nodes = nodes_of(settings)
        check_fixed_settings(settings, nodes)
        for node in nodes:
            _clear(node.data, epoch, is_ours=is_repeated)
        write_epoch(settings.data, EpochRecord(epoch, unfinished="restore"))
        for node in prepare(settings):
            remarks = _fill(repository, manifest, host_settings(node), epoch)
        (settings.data / EPOCH_FILE).unlink()
        synchronize_folder(settings.data)
    return remarks


def _check_backup(manifest: Manifest, settings: ServerSettings) -> None:
    if max(shard.state_format for shard in manifest.shards) > STATE_FORMAT_MAX:
        raise BackupError(
            Error.BACKUP_TOO_NEW, f"Backup {manifest.id} has the state format of version {manifest.version}."
        )
    if (count := len(manifest.shards)) != settings.shards:
        raise SettingsError(
            f"backup {manifest.id} has {count} shards, but the settings say {settings.shards}: set `shards = {count}` "
            f"or pass --set shards={count}, for the restore and for every start"
        )


def _check_unused(data: Path) -> None:
    has_data = any((data / name).exists() for name in (*NODE_FILES, *NODE_FOLDERS))
    if has_data and read_epoch(data).unfinished != "restore":
        raise SettingsError(f"{data} already holds a node's data: move it aside, or use another --data")


def _clear(data: Path, epoch: int, *, is_ours: bool = False) -> None:
    """Keep nodes from starting in the directory, and delete what an interrupted restore has left there."""
    with held(data):
        if not is_ours:
            _check_unused(data)
        write_epoch(data, EpochRecord(epoch, unfinished="restore"))
        for name in NODE_FILES:
            (data / name).unlink(missing_ok=True)
        for name in NODE_FOLDERS:
            if (data / name).exists():
                shutil.rmtree(data / name)


def _fill(repository: Repository, manifest: Manifest, settings: HostSettings, epoch: int) -> Sequence[str]:
    """Load every shard's state and the bodies of this node's shards, and begin the epoch. Return its remarks."""
    others = [shard for number, shard in enumerate(manifest.shards) if not holds(settings, number)]
    size_bytes = manifest.size_bytes - sum(chunk.size for shard in others for chunk in shard.bodies)
    _check_space(settings, size_bytes)
    progress = Progress(complain, f"{settings.node}: restored", size_bytes)

    def read(chunks: Sequence[Chunk]) -> Iterator[bytes]:
        for content in repository.read_chunks(chunks):
            yield content
            progress.add(len(content))

    opened = open_node(settings, offline=True)
    try:
        check_format(opened.store, max(shard.state_format for shard in manifest.shards))
        for number, shard in enumerate(manifest.shards):
            try:
                load_state(opened, number, shard.index, shard.time_ms, read(shard.state))
                if holds(settings, number):
                    load_bodies(opened, number, read(shard.bodies))
            except ValueError as error:
                raise BackupError(Error.BACKUP_DAMAGED, f"Shard {number} of the backup is damaged: {error}.") from None
        return begin_epoch(opened, settings, epoch).lines()
    finally:
        close(opened)


def _check_space(settings: HostSettings, size_bytes: int) -> None:
    free, needed = free_bytes(settings.data_directory), size_bytes + settings.free_bytes_min + settings.ballast_bytes
    if free < needed:
        raise DirectoryFull(
            f"The disk of {settings.data_directory} has {free >> 20:,} MiB free, and the restore needs "
            f"{needed >> 20:,} MiB: free some space."
        )
