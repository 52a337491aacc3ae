"""Opens and closes a node's data directory, store and log. These calls block, so run them in a thread."""

import logging
import secrets
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from tallymq.raftlog.apply.state_format import MORE_NODES_FORMAT, STATE_FORMAT, check_format
from tallymq.raftlog.errors import DirectoryDamaged, LogDamaged, RaftLogError, StoreFailed, how_to_replace
from tallymq.raftlog.maintenance.disk_space import Ballast, free_space_for_startup
from tallymq.raftlog.membership import NODES_MAX, VOTERS_MAX, decode_configuration, nodes_max
from tallymq.raftlog.node.bootstrap import bootstrap_digest
from tallymq.raftlog.settings import HostSettings, SettingsRefused
from tallymq.raftlog.storage.data_directory import DataDirectory
from tallymq.raftlog.storage.disk import Disk, RealDisk
from tallymq.raftlog.storage.epoch_file import check_may_start
from tallymq.raftlog.storage.keys import GENERATION_MAX, INDEX_MAX, applied_key, configuration_key, decode_applied
from tallymq.raftlog.storage.rocks import RocksStore
from tallymq.raftlog.storage.starts import Start, check_not_duplicate, count_start
from tallymq.raftlog.storage.store import Store
from tallymq.raftlog.transport.handshake import Identity
from tallymq.raftlog.wal.high_mark import HighMark
from tallymq.raftlog.wal.log import LogSettings, NodeLog
from tallymq.raftlog.wal.recovery import SMALL_SHARE
from tallymq.raftlog.wal.segments import parse_segment_name

LOG = logging.getLogger(__name__)

_PAGE = 100
START_BYTES = 8 << 20
"""Free space that an existing node needs to start, besides one small segment: the store's manifest and a first flush.
"""


@dataclass(frozen=True, slots=True)
class Opened:
    """A node's open storage."""

    directory: DataDirectory
    disk: Disk
    store: RocksStore
    log: NodeLog
    ballast: Ballast
    start: Start


def open_node(settings: HostSettings, *, offline: bool = False) -> Opened:
    """Lock the data directory, open the store and recover the log.

    On failure nothing is left open. Errors about lost or damaged data say how to recover. With `offline`, the caller is
    going to begin an epoch, so the advice does not apply. The directory may then be unfinished, a duplicate, or barred
    from starting because a peer is in a later epoch.
    """
    try:
        return _open(settings, offline)
    except (DirectoryDamaged, LogDamaged, StoreFailed) as error:
        if offline:
            raise
        raise type(error)(f"{str(error).rstrip('.')}. {_remedy(settings)}") from error


def _remedy(settings: HostSettings) -> str:
    """Return recovery advice. A cluster node must not restore a backup, which lacks what it acknowledged since."""
    node = settings.node
    replace = how_to_replace(node)
    if settings.bootstrap_members == (node,):
        return (
            "If this node was never in a cluster, restore a backup of its whole data directory. In a cluster, do not: "
            f"{replace}."
        )
    return f"If the data is lost or damaged, replace this node: {replace}. Never start it from a backup."


def _open(settings: HostSettings, offline: bool) -> Opened:
    directory = DataDirectory(
        settings.data_directory,
        node=settings.node,
        cluster=settings.cluster,
        shard_count=settings.shard_count,
        replication_factor=settings.replication_factor,
        bootstrap_members=settings.bootstrap_members,
        free_bytes_min=settings.free_bytes_min,
    )
    store: Store | None = None
    log: NodeLog | None = None
    try:
        if not offline:
            check_may_start(settings.data_directory, settings.node)
            check_not_duplicate(settings.data_directory, settings.node)
        if directory.is_new:
            check_bootstrap_count(settings)
        disk = RealDisk(directory.log_folder)
        ballast = Ballast(disk, settings.ballast_bytes, settings.free_bytes_min)
        if not directory.is_new:
            if not any(map(parse_segment_name, disk.names())) and not HighMark(disk).is_valid:
                raise LogDamaged(f"There is no log in {directory.log_folder}, though the node was set up before.")
            free_space_for_startup(disk, ballast, START_BYTES + settings.segment_bytes // SMALL_SHARE)
        store = RocksStore(directory.state_folder, create=directory.is_new)
        is_large = directory.is_new and len(settings.bootstrap_members) > VOTERS_MAX
        check_format(store, MORE_NODES_FORMAT if is_large else STATE_FORMAT)
        log_settings = LogSettings(
            segment_bytes=settings.segment_bytes,
            draw_salt=lambda: secrets.randbits(64),
            may_lose=(lambda _: settings.rebuilds_damaged) if offline else partial(_may_lose, settings, store),
            salvages=offline,
        )
        log = NodeLog.open(disk, store, log_settings)
        if not offline:
            _check_state_reaches_log(log, store)
        if directory.is_new:
            directory.mark_set_up()
        start = count_start(settings.data_directory)
    except BaseException:
        if log is not None:
            with suppress(RaftLogError, OSError):
                log.close()
        if store is not None:
            store.close()
        directory.close()
        raise
    return Opened(directory, disk, store, log, ballast, start)


def _check_state_reaches_log(log: NodeLog, store: Store) -> None:
    """Raise StoreFailed if the store lost a flush. RocksDB opens an earlier state if its manifest was cut short."""
    for shard in range(log.shard_count):
        state = log.shard_state(shard)
        if (applied := decode_applied(store.get(applied_key(shard, state.generation)))) < state.base_index:
            raise StoreFailed(
                f"The store has lost data: it has shard {shard} up to entry {applied}, but the log begins after entry "
                f"{state.base_index}."
            )


def check_bootstrap_count(settings: HostSettings) -> None:
    """Raise SettingsRefused if a new cluster cannot have this many bootstrap members."""
    if len(settings.bootstrap_members) > nodes_max(settings.replication_factor):
        raise SettingsRefused(_too_many(settings))


def _too_many(settings: HostSettings) -> str:
    count, most = len(settings.bootstrap_members), nodes_max(settings.replication_factor)
    if most > VOTERS_MAX:
        return f"{count} bootstrap members are listed, but a cluster may have {most} nodes: list at most {most}"
    advice = f"; or set `replication_factor` below {VOTERS_MAX}, for up to {NODES_MAX} nodes"
    return (
        f"{count} bootstrap members are listed, but a shard has at most {most} voters: list at most {most}; "
        "`tallymq node replace` can swap one for another node later" + (advice if count <= NODES_MAX else "")
    )


def _may_lose(settings: HostSettings, store: Store, shard: int) -> bool:
    """Return whether a damaged shard may be discarded: its last stored configuration has a voter on another node."""
    if not settings.rebuilds_damaged:
        return False
    voters = [member.node for member in settings.members]
    start, end = configuration_key(shard, 0, 0), configuration_key(shard, GENERATION_MAX, INDEX_MAX)
    while page := store.range(start, end, _PAGE):
        voters, start = [place.node for place in decode_configuration(page[-1][1]).voters], page[-1][0] + b"\0"
    return bool(set(voters) - {settings.node})


def close(opened: Opened) -> None:
    """Close the log, the store and the directory. Unless it has failed, the log records that it is fully synced."""
    for part in (opened.log.close, opened.store.close):
        try:
            part()
        except (RaftLogError, OSError) as error:
            LOG.warning("while closing: %s", error)
    opened.directory.close()


def identity_of(settings: HostSettings, software_version: str, start: Start) -> Identity:
    """Return the identity that this node presents in its hello."""
    return Identity(
        cluster=settings.cluster,
        node=settings.node,
        shard_count=settings.shard_count,
        software_version=software_version,
        peers=frozenset(member.node for member in settings.peers),
        directory=start.directory,
        start=start.number,
        run=start.run,
        earlier_runs=start.earlier_runs,
        reached=settings.reached,
        admits=settings.admits,
        replication_factor=settings.replication_factor,
        bootstrap_digest=bootstrap_digest(settings),
        epoch=start.epoch,
        holds_upgrades=settings.holds_upgrades,
    )
