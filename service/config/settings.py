"""The settings of the server, each declared once. A feature declares its own, and `loading.SETTINGS` lists all."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tallymq.raftlog.membership import NODES_MAX
from tallymq.raftlog.node.placement import REPLICATION_FACTOR_MIN
from tallymq.raftlog.settings import HEARTBEAT_MS

SUPERVISOR_SECRET = "TALLYMQ_SUPERVISOR_SECRET"  # noqa: S105 - the name of a variable
"""The variable with which the supervisor of `--processes` tells its nodes how to recognize its HTTP requests."""
_STANDARD_NAMES = {
    "copies": "replication_factor",
    "carry_share_percent": "compaction_share_percent",
    "carry_bytes_per_second": "compaction_bytes_per_second",
}


class SettingsError(ValueError):
    """A setting is wrong; the text is one sentence for a person. Nothing was started."""


@dataclass(frozen=True)
class Setting:
    """One setting. `kind` selects its parser in `values`.

    `low` and `high` limit integers, and `reason` explains a surprising limit.
    """

    key: str
    kind: str
    default: str | int | bool
    unit: str
    meaning: str
    low: int = 0
    high: int = 0
    choices: tuple[str, ...] = ()
    reason: str = ""

    @property
    def name(self) -> str:
        """The name that the manual uses. `key` is accepted too."""
        return _STANDARD_NAMES.get(self.key, self.key)

    @property
    def variable(self) -> str:
        """The name of its environment variable."""
        return "TALLYMQ_" + self.key.upper()

    @property
    def variables(self) -> tuple[str, ...]:
        """Its environment variables, under both of its names."""
        return tuple(dict.fromkeys(("TALLYMQ_" + self.name.upper(), self.variable)))

    @property
    def allowed(self) -> str:
        """The allowed values, in words."""
        if self.kind == "integer":
            return f"{self.low:,} to {self.high:,}"
        if self.kind == "flag":
            return "true or false"
        if self.kind == "choice":
            return ", ".join(self.choices)
        return {
            "text": "1 to 63 letters, digits, '.', '_' or '-'",
            "string": "up to 1,024 printable characters",
            "names": "common names of certificates, separated by commas",
            "hosts": "host names, separated by commas",
            "targets": "host names, `*.DOMAIN`, addresses or networks, each with an optional port, separated by commas",
            "path": "a path",
            "address": "HOST:PORT",
            "addresses": "HOST:PORT,...",
            "members": "[[members]] tables, each with node, peer and client, and optionally zone; or "
            "NODE=PEER/CLIENT,... or NODE=PEER/CLIENT/ZONE,... as a variable",
        }[self.kind]


def _integer(key: str, default: int, unit: str, low: int, high: int, meaning: str, reason: str = "") -> Setting:
    return Setting(key, "integer", default, unit, meaning, low, high, reason=reason)


CORE_SETTINGS: tuple[Setting, ...] = (
    Setting("node", "text", "node-1", "", "Name of this node. It cannot change."),
    Setting("cluster", "text", "tallymq", "", "Name of the cluster; nodes of other clusters are rejected."),
    Setting("data", "path", "./tallymq-data", "", "Data directory."),
    Setting("listen", "address", "127.0.0.1:7070", "", "Where clients connect."),
    Setting("listen_peers", "address", "127.0.0.1:7071", "", "Where the other nodes connect; unused by a single node."),
    Setting("listen_metrics", "address", "127.0.0.1:7072", "", "/metrics and /health; on loopback, also the HTTP API."),
    Setting("listen_http", "address", "", "", "Where the HTTP API is served instead, with /metrics and /health."),
    Setting("http_hosts", "hosts", "", "", "Further names by which clients reach the HTTP API, as a load balancer's."),
    Setting("listen_rocketmq_tls", "address", "", "", "A further port for RocketMQ clients, always with TLS."),
    Setting("rocketmq_create_topics", "flag", False, "", "A RocketMQ client's send creates a missing topic."),
    Setting("advertise", "address", "", "", "Where clients reach this node, if not at `listen`."),
    Setting("members", "members", "", "", "The bootstrap members; they never change. None for a single node."),
    Setting("joins", "flag", False, "", "The node joined later: `members` only locates the cluster."),
    _integer("processes", 1, "nodes", 1, NODES_MAX, "Run a cluster of this many nodes on this machine."),
    _integer("shards", 4, "shards", 1, 4_096, "Raft groups of a new cluster; `tallymq shard add` adds more."),
    _integer(
        "copies",
        5,
        "nodes",
        REPLICATION_FACTOR_MIN,
        5,
        "Replicas of each shard except shard 0, at most, in a new cluster.",
        "with fewer, one lost disk stops a shard permanently",
    ),
    Setting(
        "insecure", "flag", False, "", "Serve other hosts without TLS, and without a key while authorization is off."
    ),
    Setting("server_certificate", "path", "", "PEM", "Certificate of this node for clients."),
    Setting("server_key", "path", "", "PEM", "Its private key."),
    Setting("client_ca", "path", "", "PEM", "Certificate authority of clients' certificates."),
    Setting("client_certificate_required", "flag", False, "", "Refuse clients without a certificate of `client_ca`."),
    Setting("operators", "names", "", "", "Clients that may change nodes and force decisions; by default, all."),
    Setting("jwt_issuer", "string", "", "", "Accept JWTs with this `iss`. Give all nodes the same `jwt_` settings."),
    Setting("jwt_audience", "string", "", "", "The `aud` that they must have."),
    Setting("jwt_keys", "path", "", "JWKS or PEM", "The issuer's public keys; read again when they change."),
    Setting("jwt_keys_url", "string", "", "", "Instead, the HTTPS URL of the issuer's JWKS."),
    Setting("jwt_keys_ca", "path", "", "PEM", "The authority of that URL's certificate, instead of the system's."),
    Setting("jwt_keys_token", "path", "", "", "A file with a bearer token for that URL; read for every request."),
    Setting("jwt_tenant_claim", "string", "", "", "A claim that every token must have, and that names its tenant."),
    Setting("secrets_key", "path", "", "", "Keys that encrypt signing keys and mirrors' secrets; same on all nodes."),
    _integer("login_failures_per_second", 20, "logins/s", 0, 1_000_000, "Per client host; further ones wait. 0: any."),
    Setting("peer_certificate", "path", "", "PEM", "Certificate of this node for peers; its CN is the node's name."),
    Setting("peer_key", "path", "", "PEM", "Its private key."),
    Setting("peer_ca", "path", "", "PEM", "Certificate authority of all nodes."),
    Setting(
        "peer_ca_key", "path", "", "PEM", "Its private key; give it to two voters of shard 0. SIGHUP reads it again."
    ),
    Setting("gateway", "flag", False, "", "Run a gateway, which holds no data, instead of a node."),
    Setting("upstream", "addresses", "127.0.0.1:7070", "", "Gateway: client addresses of nodes; option `--server`."),
    Setting("upstream_ca", "path", "", "PEM", "Gateway: authority of the nodes' client ports, if not `peer_ca`."),
    Setting("upstream_certificate", "path", "", "PEM", "Gateway: its client certificate, if not `peer_certificate`."),
    Setting("upstream_key", "path", "", "PEM", "Its private key."),
    _integer("gateways_max", 64, "gateways", 0, 1_000, "Gateways that may link to this node; 0 accepts none."),
    _integer("check_after_ms", 6_000, "ms", 1_000, 86_400_000, "Age at which a half message is first checked."),
    _integer(
        "rocketmq_check_interval_ms",
        30_000,
        "ms",
        1_000,
        3_600_000,
        "Least time before and between the checks of a RocketMQ client's half message.",
    ),
    _integer(
        "rocketmq_rollback_hold_ms",
        600_000,
        "ms",
        0,
        86_400_000,
        "Age up to which a check cannot roll it back while its sender is connected.",
    ),
    _integer("orphan_after_ms", 3_000, "ms", 0, 3_600_000, "Wait for a lost producer before checks go to its group."),
    _integer("checks_per_session", 64, "checks", 1, 10_000, "Checks in flight to one producer."),
    _integer("connections_max", 10_000, "connections", 1, 1_000_000, "Connections of clients; each is an open file."),
    _integer("http_requests_max", 2_048, "requests", 1, 100_000, "HTTP API requests in progress, with long polls."),
    _integer("sessions_max", 10_000, "streams", 1, 1_000_000, "Limit for each of check, produce and route streams."),
    _integer(
        "subscriptions_max", 10_000, "streams", 1, 1_000_000, "Limit for each of subscriptions, fetches, browses."
    ),
    _integer(
        "request_bytes_max", 512 << 20, "bytes", 32 << 20, 1 << 40, "Requests on all fronts; as much for gRPC replies."
    ),
    _integer("memory_alarm_bytes", 0, "bytes", 0, 1 << 50, "Memory use that sheds load; 0: 80% of what is available."),
    _integer("grpc_window_bytes", 1 << 20, "bytes", 1 << 16, 64 << 20, "What a gRPC call may send per round trip."),
    _integer("produce_frames_max", 256, "frames", 1, 65_536, "Frames in flight on one produce stream."),
    _integer("produce_bytes_max", 16 << 20, "bytes", 1 << 20, 1 << 30, "Bytes in flight on one produce stream."),
    _integer("default_queues", 0, "queues", 0, 1_024, "Queues of a new topic that names no number; 0: four."),
    Setting("spread_queues", "flag", False, "", "Spread the queues of every new topic over the shards."),
    Setting("validate_records", "flag", True, "", "Parse every record on arrival; lengths are checked in any case."),
    _integer(
        "heartbeat_ms",
        HEARTBEAT_MS,
        "ms",
        10,
        10_000,
        "Heartbeat interval; by default at most half of `election_ms_min`.",
    ),
    _integer("election_ms_min", 1_000, "ms", 50, 60_000, "Shortest election timeout."),
    _integer("election_ms_max", 2_000, "ms", 100, 120_000, "Longest election timeout."),
    _integer(
        "balance_interval_ms",
        30_000,
        "ms",
        0,
        3_600_000,
        "Interval of leader balancing; 0 turns it off.",
    ),
    _integer("entry_bytes_max", 1 << 20, "bytes", 65_536, 8 << 20, "Size up to which frames share a Raft entry."),
    _integer("queue_bytes_max", 64 << 20, "bytes", 8 << 20, 4 << 30, "Proposals waiting per shard, then OVERLOADED."),
    _integer("overload_delay_ms", 200, "ms", 0, 60_000, "Standing queueing delay that means overload; 0: never."),
    _integer("segment_bytes", 256 << 20, "bytes", 1 << 20, 4 << 30, "Size of a log segment."),
    _integer("flush_log_bytes", 256 << 20, "bytes", 1 << 20, 16 << 30, "Log growth that triggers a store flush."),
    _integer("flush_interval_ms", 30_000, "ms", 100, 3_600_000, "Time after which the store is flushed."),
    _integer("free_bytes_min", 512 << 20, "bytes", 0, 1 << 50, "Free disk space below which writes are refused."),
    _integer("ballast_bytes", 64 << 20, "bytes", 0, 64 << 30, "Disk space reserved for recovery from a full disk."),
    _integer(
        "retention_interval_ms",
        5_000,
        "ms",
        100,
        3_600_000,
        "Shortest interval between retention passes; up to 60 s with very many queues.",
    ),
    _integer("trim_batches_max", 1_000, "batches", 1, 100_000, "Batches removed per trim of a queue, capped at 4,096."),
    _integer(
        "dead_letters_kept_ms",
        0,
        "ms",
        0,
        3_153_600_000_000,
        "Time dead letters are kept; 0: for ever.",
    ),
    _integer("audit_kept_ms", 7_776_000_000, "ms", 60_000, 3_153_600_000_000, "Time audit records are kept."),
    _integer("audit_records_max", 50_000, "records", 100, 1_000_000, "Audited changes kept, and as many denials."),
    _integer(
        "carry_share_percent",
        20,
        "%",
        0,
        100,
        "Live share of old segments up to which they are compacted; more if space is low.",
    ),
    _integer("carry_bytes_per_second", 32 << 20, "bytes/s", 64 << 10, 1 << 40, "Rate limit of segment compaction."),
    _integer("log_kept_bytes", 1 << 30, "bytes", 0, 1 << 50, "Log kept for lagging followers, space permitting."),
    _integer("scrub_bytes_per_second", 4 << 20, "bytes/s", 0, 1 << 40, "Rate limit of the scrub; 0 turns it off."),
    _integer("scrub_interval_ms", 86_400_000, "ms", 1_000, 31_536_000_000, "Interval between scrubs of the log."),
    Setting(
        "rebuild_damaged", "flag", True, "", "Rebuild a damaged shard from its peers instead of refusing to start."
    ),
    _integer(
        "snapshot_bytes_per_second",
        64 << 20,
        "bytes/s",
        64 << 10,
        16 << 30,
        "Rate limit of copying replicas. Keep it above a shard's write rate, or one may never catch up.",
    ),
    Setting("hold_upgrades", "flag", False, "", "Keep the cluster's formats until `tallymq cluster finish-upgrade`."),
    _integer("drain_ms_max", 20_000, "ms", 0, 600_000, "Time for calls to finish when the node stops."),
    Setting("log_level", "choice", "info", "", "How much is logged.", choices=("debug", "info", "warning", "error")),
)


JOINED_DEAD_LETTERS_KEPT_MS = 1_209_600_000
"""The former default, which joining wrote into nodes' files although nobody had set it. This number counts as unset in
such a file, so a time of 14 days that somebody chose is written with its unit."""
AGREED = (
    "heartbeat_ms",
    "election_ms_min",
    "election_ms_max",
    "balance_interval_ms",
    "entry_bytes_max",
    "client_certificate_required",
    "operators",
    "check_after_ms",
    "rocketmq_check_interval_ms",
    "rocketmq_rollback_hold_ms",
    "rocketmq_create_topics",
    "orphan_after_ms",
    "dead_letters_kept_ms",
    "audit_kept_ms",
    "audit_records_max",
    "default_queues",
    "copies",
)
"""Settings that a joining node inherits from the node that admits it. Its command line overrides all but `copies`."""


GATEWAY_ONLY = ("upstream", "upstream_ca", "upstream_certificate", "upstream_key")
GATEWAY_KEYS = (
    *GATEWAY_ONLY,
    *("gateway", "node", "cluster", "listen", "listen_metrics", "advertise", "insecure", "drain_ms_max", "log_level"),
    *("server_certificate", "server_key", "client_ca", "client_certificate_required", "login_failures_per_second"),
    *("peer_certificate", "peer_key", "peer_ca"),
    *("listen_http", "http_hosts", "http_requests_max", "listen_rocketmq_tls", "rocketmq_create_topics"),
    *("connections_max", "sessions_max", "subscriptions_max", "produce_frames_max", "produce_bytes_max"),
    *("request_bytes_max", "memory_alarm_bytes", "grpc_window_bytes"),
)
"""The settings that a gateway accepts, besides those of features."""
GATEWAY_DEFAULTS = {"listen": "127.0.0.1:7080", "listen_metrics": "127.0.0.1:7082"}
"""These differ from a node's, so that both can run on one machine."""


@dataclass(frozen=True)
class Address:
    """Where something listens or is reached."""

    host: str
    port: int

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}"


@dataclass(frozen=True)
class MemberSetting:
    """One node of the cluster. `zone` is its failure domain, such as a machine; empty if not set."""

    node: str
    peer: Address
    client: Address
    zone: str = ""


@dataclass(frozen=True, kw_only=True)
class ServerSettings:
    """All settings, checked. Field names are the keys of the table above."""

    node: str
    cluster: str
    data: Path
    listen: Address
    listen_peers: Address
    listen_metrics: Address
    listen_http: Address | None
    http_hosts: tuple[str, ...]
    listen_rocketmq_tls: Address | None
    rocketmq_create_topics: bool
    advertise: Address | None
    members: tuple[MemberSetting, ...]
    joins: bool
    processes: int
    shards: int
    copies: int
    insecure: bool
    server_certificate: Path | None
    server_key: Path | None
    client_ca: Path | None
    client_certificate_required: bool
    operators: tuple[str, ...]
    jwt_issuer: str
    jwt_audience: str
    jwt_keys: Path | None
    jwt_keys_url: str
    jwt_keys_ca: Path | None
    jwt_keys_token: Path | None
    jwt_tenant_claim: str
    secrets_key: Path | None
    login_failures_per_second: int
    peer_certificate: Path | None
    peer_key: Path | None
    peer_ca: Path | None
    peer_ca_key: Path | None
    gateway: bool
    upstream: tuple[Address, ...]
    upstream_ca: Path | None
    upstream_certificate: Path | None
    upstream_key: Path | None
    gateways_max: int
    check_after_ms: int
    rocketmq_check_interval_ms: int
    rocketmq_rollback_hold_ms: int
    orphan_after_ms: int
    checks_per_session: int
    connections_max: int
    http_requests_max: int
    sessions_max: int
    subscriptions_max: int
    request_bytes_max: int
    memory_alarm_bytes: int
    grpc_window_bytes: int
    produce_frames_max: int
    produce_bytes_max: int
    default_queues: int
    spread_queues: bool
    validate_records: bool
    heartbeat_ms: int
    election_ms_min: int
    election_ms_max: int
    balance_interval_ms: int
    entry_bytes_max: int
    queue_bytes_max: int
    overload_delay_ms: int
    segment_bytes: int
    flush_log_bytes: int
    flush_interval_ms: int
    free_bytes_min: int
    ballast_bytes: int
    retention_interval_ms: int
    trim_batches_max: int
    dead_letters_kept_ms: int
    audit_kept_ms: int
    audit_records_max: int
    carry_share_percent: int
    carry_bytes_per_second: int
    log_kept_bytes: int
    scrub_bytes_per_second: int
    scrub_interval_ms: int
    rebuild_damaged: bool
    snapshot_bytes_per_second: int
    hold_upgrades: bool
    drain_ms_max: int
    log_level: str
    of_features: dict[str, Any] = field(hash=False)
    """The settings that features declare, by key."""
    explicit_keys: frozenset[str] = field(default=frozenset(), compare=False, repr=False)
    """The keys that were set explicitly."""
    file: Path | None = field(default=None, compare=False, repr=False)
    """The settings file."""
    overridden_keys: frozenset[str] = field(default=frozenset(), compare=False, repr=False)
    """The keys that the environment or the command line sets, whatever the file says."""
    warnings: tuple[str, ...] = field(default=(), compare=False, repr=False)
    """What the operator should know about how the values were read."""

    def for_new_node(self, key: str) -> object:
        """Return a setting as the file of a node that joins must spell it."""
        value = self.value(key)
        return "14d" if key == "dead_letters_kept_ms" and value == JOINED_DEAD_LETTERS_KEPT_MS else value

    def value(self, key: str) -> Any:  # noqa: ANN401 - any setting
        """Return any setting, for code that treats all of a kind alike. A feature uses `FeatureSetting.of`."""
        return self.of_features[key] if key in self.of_features else getattr(self, key)

    @property
    def feature_listeners(self) -> dict[str, Address]:
        """Where features listen for clients, by key."""
        return {key: each for key, each in self.of_features.items() if each and key.startswith("listen_")}
