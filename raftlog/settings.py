"""A node's identity, cluster and limits. They are validated once, before anything is opened."""

import re
from dataclasses import dataclass
from pathlib import Path

from tallymq.raftlog.membership import VOTERS_MAX

SHARDS_MAX = 4096
METADATA_SHARD = 0
"""The shard that holds the authoritative list of topics and groups."""
FRAME_BYTES_MAX = 16 * 1024 * 1024
"""Maximum payload of a peer frame."""
PAYLOAD_BYTES_MAX = FRAME_BYTES_MAX - 64 * 1024
"""Maximum payload of an entry. It must fit in one peer frame together with the message header."""
FLUSH_LOG_ENTRIES = 200_000
"""Flush the store after this many entries, however small they are.

Recovery reads every entry since the last flush (about 8 us each) and reapplies it. This limit keeps startup under five
seconds.
"""
HEARTBEAT_MS = 250
"""A longer interval saves CPU when idle. Four fit in the minimum election timeout, so a few may arrive late."""

_LOOPBACK = ("127.0.0.1", "::1", "localhost")
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")


class SettingsRefused(ValueError):
    """A setting is invalid; the message says which and why. Nothing was opened or changed."""


@dataclass(frozen=True, slots=True)
class Member:
    """A cluster node and its peer address."""

    node: str
    host: str
    port: int


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """PEM files for mutual TLS. The certificate's common name must be the node's name, and `ca` signs all nodes.

    `signs_clients` means that `ca` also signs client certificates, so its signature alone does not identify a node.
    """

    certificate: Path
    key: Path
    ca: Path
    signs_clients: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class HostSettings:
    """The settings for `Host.start`. Times are in milliseconds and sizes in bytes.

    Attributes:
        replication_factor: The replication factor: voters per shard. The metadata shard has a replica on every node.
        members: The bootstrap members, used until the log holds a configuration. Empty means a single node with no peer
            port.
        joins: Treat `members` only as nodes to contact. This node need not be among them, and its shards have no
            members until entries or a snapshot bring a configuration.
        reached: The (client, peer) addresses to advertise, as host:port. This package does not interpret them.
        admits: Whether to advertise that this node can admit joining nodes.
        holds_upgrades: Whether to ask the peers that the cluster keep its formats.
        rebuilds_damaged: Discard a shard with a damaged log and rebuild it from peers, instead of failing to start.
        queue_bytes_max: Per-shard limit on queued and in-flight proposals.
        free_bytes_min: Free disk space below which proposals are rejected.
        snapshot_bytes_per_second: Limit on the snapshot data sent to all peers together.
        compaction_share_percent: Share of live data up to which the oldest segments are compacted.
        compaction_bytes_per_second: Rate limit for segment compaction.
        log_kept_bytes: How much of the newest log is kept intact for lagging followers.
        scrub_bytes_per_second: Rate limit for scrubbing; 0 disables it.
        scrub_interval_ms: Pause between scrubbing passes.
        ballast_bytes: Reserved space, released on a full disk so that commands which free space can be written.
    """

    node: str
    cluster: str
    data_directory: Path
    shard_count: int = 4
    replication_factor: int = VOTERS_MAX
    members: tuple[Member, ...] = ()
    joins: bool = False
    reached: tuple[str, str] = ("", "")
    admits: bool = False
    holds_upgrades: bool = False
    rebuilds_damaged: bool = True
    listen_host: str = "127.0.0.1"
    listen_port: int = 7071
    tls: TlsFiles | None = None
    heartbeat_ms: int = HEARTBEAT_MS
    election_ms_min: int = 1_000
    election_ms_max: int = 2_000
    entry_bytes_max: int = 1024 * 1024
    queue_bytes_max: int = 64 * 1024 * 1024
    segment_bytes: int = 64 * 1024 * 1024
    flush_log_bytes: int = 256 * 1024 * 1024
    flush_log_entries: int = FLUSH_LOG_ENTRIES
    flush_interval_ms: int = 30_000
    seal_idle_ms: int = 100
    free_bytes_min: int = 512 * 1024 * 1024
    peer_queue_bytes_max: int = 32 * 1024 * 1024
    peer_ping_ms: int = 1_000
    peer_idle_ms_max: int = 5_000
    peer_hello_ms_max: int = 5_000
    stop_ms_max: int = 20_000
    snapshot_bytes_per_second: int = 64 * 1024 * 1024
    compaction_share_percent: int = 20
    compaction_bytes_per_second: int = 32 * 1024 * 1024
    log_kept_bytes: int = 1024 * 1024 * 1024
    scrub_bytes_per_second: int = 4 * 1024 * 1024
    scrub_interval_ms: int = 86_400_000
    ballast_bytes: int = 0

    def __post_init__(self) -> None:
        _check_names(self)
        _check_members(self)
        _check_numbers(self)

    @property
    def alone(self) -> bool:
        """Whether the settings describe a single-node cluster."""
        return len(self.members) <= 1 and not self.joins

    @property
    def is_linked(self) -> bool:
        """Whether this node opens a peer port. A single node does so, to allow joins, only with TLS or on loopback."""
        return not self.alone or (bool(self.members) and (self.tls is not None or self.listen_host in _LOOPBACK))

    @property
    def is_fully_replicated(self) -> bool:
        """Whether every node holds every shard, which is so at the maximum replication factor."""
        return self.replication_factor == VOTERS_MAX

    @property
    def peers(self) -> tuple[Member, ...]:
        """The other members."""
        return tuple(member for member in self.members if member.node != self.node)

    @property
    def bootstrap_members(self) -> tuple[str, ...]:
        """The bootstrap members' names; empty if this node joined an existing cluster."""
        return () if self.joins else self.member_names

    @property
    def member_names(self) -> tuple[str, ...]:
        """The sorted names of this node and all `members`."""
        return tuple(sorted({member.node for member in self.members} | {self.node}))


def _check_names(settings: HostSettings) -> None:
    for what, name in (("node", settings.node), ("cluster", settings.cluster)):
        if not _NAME.fullmatch(name):
            raise SettingsRefused(
                f"{what} name {name!r}: use 1 to 63 letters, digits, '.', '_' or '-', beginning with a letter or digit"
            )


def _check_members(settings: HostSettings) -> None:
    names = [member.node for member in settings.members]
    if len(names) != len(set(names)):
        raise SettingsRefused("a node is listed twice among the members")
    if settings.joins and not settings.peers:
        raise SettingsRefused("a node that joins needs the address of a member of the cluster")
    if names and settings.node not in names and not settings.joins:
        raise SettingsRefused(f"this node, {settings.node!r}, is not among the members {', '.join(names)}")
    for member in settings.members:
        if not _NAME.fullmatch(member.node):
            raise SettingsRefused(f"member name {member.node!r} is not a node name")
        if not 1 <= member.port <= 65_535 or not member.host:
            raise SettingsRefused(f"member {member.node!r} needs a host and a port between 1 and 65535")


def _check_numbers(settings: HostSettings) -> None:
    limits = (
        ("shard_count", settings.shard_count, 1, SHARDS_MAX),
        ("replication_factor", settings.replication_factor, 1, VOTERS_MAX),
        ("listen_port", settings.listen_port, 0, 65_535),
        ("heartbeat_ms", settings.heartbeat_ms, 10, 60_000),
        ("election_ms_min", settings.election_ms_min, 2 * settings.heartbeat_ms, 600_000),
        ("election_ms_max", settings.election_ms_max, settings.election_ms_min + 1, 1_200_000),
        ("entry_bytes_max", settings.entry_bytes_max, 4 * 1024, FRAME_BYTES_MAX // 2),
        ("queue_bytes_max", settings.queue_bytes_max, settings.entry_bytes_max, 1 << 40),
        ("segment_bytes", settings.segment_bytes, 1024 * 1024, 1 << 40),
        ("flush_log_bytes", settings.flush_log_bytes, 1, 1 << 50),
        ("flush_log_entries", settings.flush_log_entries, 1, 1 << 50),
        ("flush_interval_ms", settings.flush_interval_ms, 10, 86_400_000),
        ("seal_idle_ms", settings.seal_idle_ms, 1, 60_000),
        ("free_bytes_min", settings.free_bytes_min, 0, 1 << 50),
        ("peer_queue_bytes_max", settings.peer_queue_bytes_max, FRAME_BYTES_MAX, 1 << 40),
        ("peer_ping_ms", settings.peer_ping_ms, 10, 600_000),
        ("peer_idle_ms_max", settings.peer_idle_ms_max, 2 * settings.peer_ping_ms, 6_000_000),
        ("peer_hello_ms_max", settings.peer_hello_ms_max, 10, 600_000),
        ("compaction_share_percent", settings.compaction_share_percent, 0, 100),
        ("compaction_bytes_per_second", settings.compaction_bytes_per_second, 64 * 1024, 1 << 40),
        ("log_kept_bytes", settings.log_kept_bytes, 0, 1 << 50),
        ("scrub_bytes_per_second", settings.scrub_bytes_per_second, 0, 1 << 40),
        ("scrub_interval_ms", settings.scrub_interval_ms, 10, 31_536_000_000),
        ("ballast_bytes", settings.ballast_bytes, 0, 1 << 40),
        ("stop_ms_max", settings.stop_ms_max, 100, 600_000),
        ("snapshot_bytes_per_second", settings.snapshot_bytes_per_second, 1024, 1 << 40),
    )
    for name, value, low, high in limits:
        if not low <= value <= high:
            raise SettingsRefused(f"{name} is {value}, it must lie between {low} and {high}")
