"""Inspects what is left of a cluster that has lost a majority, and makes one node a cluster of its own."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from tallymq.raftlog.apply.state_format import check_format, format_of
from tallymq.raftlog.errors import DirectoryRefused, LogDamaged
from tallymq.raftlog.membership import decode_configuration, is_configuration
from tallymq.raftlog.node.opening import Opened, close, open_node
from tallymq.raftlog.offline.epoch import begin_epoch, new_epoch
from tallymq.raftlog.offline.merging import Source, catch_up, open_source
from tallymq.raftlog.settings import METADATA_SHARD, HostSettings, Member
from tallymq.raftlog.storage.data_directory import owner_of
from tallymq.raftlog.storage.epoch_file import EpochRecord, read_epoch, write_epoch
from tallymq.raftlog.storage.starts import note_duplicate
from tallymq.raftlog.transport.codec import decode_entry
from tallymq.txn.epochs.nodes import Survivor
from tallymq.txn.epochs.repairs import Repairs
from tallymq.txn.metadata import layout
from tallymq.txn.model import keys
from tallymq.txn.model.commands import Command, CreateTopic, Join, PutLayout, PutNode, RemoveTopic, UpdateTopic
from tallymq.txn.model.draft import reading
from tallymq.txn.model.state import TopicState
from tallymq.txn.queries import lookup

TOPICS_MAX = 1_000_000


@dataclass(frozen=True)
class ShardRemains:
    """The most recent surviving replica of a shard. `last_index` is 0 if there is none."""

    shard: int
    node: str
    last_index: int
    last_ms: int
    topics: list[str]


class Remains:
    """What the surviving data directories hold. Only `recover` changes their data.

    Attributes:
        record: The epoch record of this node's directory.
        peers: The other members of the old cluster.
        shards: What is left of each shard.
        state_format: The highest state format of the stores that the shards come from.
    """

    def __init__(self, opened: Opened, settings: HostSettings, others: Sequence[Source]) -> None:
        self._opened = opened
        self._settings = settings
        self._own = Source(settings.node, opened.log, opened.store)
        self.record = read_epoch(settings.data_directory)
        sources = [self._own, *others]
        metadata = _Metadata(_most_recent(sources, METADATA_SHARD))
        count = max(settings.shard_count, metadata.shard_count, *(source.log.shard_count for source in sources))
        self._newest = [_most_recent(sources, shard) for shard in range(count)]
        self.peers = metadata.peers(settings)
        self.shards = [_remains_of(source, shard, metadata.topics) for shard, source in enumerate(self._newest)]
        self.state_format = max(format_of(source.store) for source in self._newest)
        if not self.shards[METADATA_SHARD].last_index:
            raise DirectoryRefused(
                f"The data directory {settings.data_directory} has no data of a cluster: recover another node."
            )

    def recover(self) -> tuple[int, Repairs]:
        """Make this node the only member of a new epoch, or finish doing so. Return the epoch and the repairs."""
        settings, epoch = self._settings, self.record.epoch
        if not _has_new_epoch(self.record):
            write_epoch(settings.data_directory, EpochRecord(epoch, unfinished="recover", is_merging=True))
            check_format(self._opened.store, self.state_format)
            for shard, source in enumerate(self._newest):
                catch_up(self._own, source, shard)
            epoch = new_epoch(max(each.last_ms for each in self.shards), previous=epoch)
        # The other copy of a duplicated directory stays in the old epoch.
        note_duplicate(settings.data_directory, "")
        listening = Member(settings.node, settings.listen_host, settings.listen_port)
        own = next((member for member in settings.members if member.node == settings.node), listening)
        node = PutNode(own.node, settings.reached[0], own.host, own.port, "")
        survivor = Survivor(node, settings.shard_count, tuple(peer.node for peer in self.peers))
        return epoch, begin_epoch(self._opened, settings, epoch, survivor)


@contextmanager
def open_remains(
    settings: HostSettings, merged: Sequence[Path] = (), *, discard_damaged: bool = False
) -> Iterator[Remains]:
    """Lock and open this node's data directory, and those of other survivors. Raises RaftLogError."""
    folder = settings.data_directory
    # Opening would set up a missing directory.
    owner_of(folder)
    with ExitStack() as stack:
        opened = _open_own(settings, discard_damaged)
        stack.callback(close, opened)
        record = read_epoch(folder)
        if record.unfinished not in ("", "recover"):
            raise DirectoryRefused(f"`tallymqd {record.unfinished}` has not finished in {folder}: run it again.")
        others = []
        for other in () if _has_new_epoch(record) else merged:
            others.append(stack.enter_context(open_source(other, settings)))
            if (found := read_epoch(other)).unfinished or found.epoch != record.epoch:
                raise DirectoryRefused(f"The data directories {other} and {folder} are from different epochs.")
        yield Remains(opened, settings, others)


def _open_own(settings: HostSettings, discard_damaged: bool) -> Opened:
    """Unlike a start, discard a damaged log only on request: no other replica will restore it."""
    try:
        return open_node(replace(settings, rebuilds_damaged=discard_damaged), offline=True)
    except LogDamaged as error:
        advice = "Recover another survivor, or restore a backup."
        if not discard_damaged:
            advice += " Or copy this directory, then try --discard-damaged."
        raise LogDamaged(f"{error} {advice}") from error


def _has_new_epoch(record: EpochRecord) -> bool:
    return bool(record.unfinished) and not record.is_merging


def _most_recent(sources: Sequence[Source], shard: int) -> Source:
    return max(sources, key=lambda source: source.position(shard))


def _unapplied(source: Source, shard: int) -> Iterator[tuple[int, bytes]]:
    """Yield the entries that the stored state lacks, without the empty ones. They may be uncommitted."""
    state = source.log.shard_state(shard)
    for index in range(max(source.replica(shard).applied_index, state.base_index) + 1, source.last_index(shard) + 1):
        if payload := source.read_entry(shard, index):
            yield index, payload


def _remains_of(source: Source, shard: int, topics: dict[str, tuple[int, ...]]) -> ShardRemains:
    last_ms = source.replica(shard).stamped_ms
    for index, payload in _unapplied(source, shard):
        if not is_configuration(payload):
            last_ms = max(last_ms, decode_entry(index, payload).stamped_ms)
    names = sorted(name for name, shards in topics.items() if shard in shards)
    return ShardRemains(shard, source.node, source.last_index(shard), last_ms, names)


class _Metadata:
    """The topics, shard count and members at the end of the metadata shard's log, found without applying it."""

    def __init__(self, source: Source) -> None:
        replica, log = source.replica(METADATA_SHARD), source.log.shard_state(METADATA_SHARD)
        stored = reading(replica.view).range(keys.TOPICS, keys.end_of(keys.TOPICS), TOPICS_MAX, TopicState)
        self.topics = {key[1:].decode(): topic.queue_shards for key, topic in stored}
        self.shard_count = layout.current(replica.view).shard_count
        self._addresses = {node.name: (node.peer_host, node.peer_port) for node in lookup.nodes(replica.view)}
        _, self._configuration = max([(log.base_index, log.configuration), *replica.configurations()])
        for index, payload in _unapplied(source, METADATA_SHARD):
            if is_configuration(payload):
                self._configuration = payload
            else:
                for command in decode_entry(index, payload).commands:
                    self._note(command)

    def _note(self, command: Command) -> None:
        match command:
            case CreateTopic():
                self.topics.setdefault(command.name, command.queue_shards)
            case UpdateTopic() if command.queue_shards:
                self.topics[command.name] = command.queue_shards
            case RemoveTopic():
                self.topics.pop(command.name, None)
            case PutLayout():
                self.shard_count = max(self.shard_count, command.layout.shard_count)
            case PutNode(name=node) | Join(node=node):
                self._addresses[node] = (command.peer_host, command.peer_port)

    def peers(self, settings: HostSettings) -> list[Member]:
        """Return the other members, at their latest addresses."""
        members = decode_configuration(self._configuration).places if self._configuration else settings.members
        peers = [each for each in members if each.node != settings.node]
        return [Member(each.node, *self._addresses.get(each.node, (each.host, each.port))) for each in peers]
