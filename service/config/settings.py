"""Every setting of the server, declared once: default, unit, limits, environment variable and meaning."""

from __future__ import annotations

from dataclasses import dataclass, field, fields
from pathlib import Path

from tallymq.raftlog.membership import NODES_MAX
from tallymq.raftlog.node.placement import COPIES_MIN
from tallymq.raftlog.settings import HEARTBEAT_MS


@dataclass(frozen=True)
class Setting:
    """One setting. `kind` is text, names, path, address, integer, flag, choice or members.

    `low` and `high` limit integers; `reason` says why, where people may wonder.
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
    def variable(self) -> str:
        """Name of its environment variable."""
        return "TALLYMQ_" + self.key.upper()

    @property
    def allowed(self) -> str:
        """What values are allowed, for a person."""
        if self.kind == "integer":
            return f"{self.low:,} to {self.high:,}"
        if self.kind == "flag":
            return "true or false"
        if self.kind == "choice":
            return ", ".join(self.choices)
        return {
            "text": "1 to 63 letters, digits, '.', '_' or '-'",
            "names": "common names of certificates, separated by commas",
            "path": "a path",
            "address": "HOST:PORT",
            "members": "[[members]] tables, each with node, peer and client, and zone if it is said; or "
            "NODE=PEER/CLIENT,... or NODE=PEER/CLIENT/ZONE,... as a variable",
        }[self.kind]


def _integer(key: str, default: int, unit: str, low: int, high: int, meaning: str, reason: str = "") -> Setting:
    return Setting(key, "integer", default, unit, meaning, low, high, reason=reason)


SETTINGS: tuple[Setting, ...] = (
    Setting("node", "text", "node-1", "", "Name of this node, the same for ever."),
    Setting("cluster", "text", "tallymq", "", "Name of the cluster; nodes of other clusters are refused."),
    Setting("data", "path", "./tallymq-data", "", "Directory for everything this node keeps."),
    Setting("listen", "address", "127.0.0.1:7070", "", "Where clients connect."),
    Setting("listen_peers", "address", "127.0.0.1:7071", "", "Where the other nodes connect; unused by a single node."),
    Setting("listen_metrics", "address", "127.0.0.1:7072", "", "Where /metrics and /health are served."),
    Setting("advertise", "address", "", "", "Where clients reach this node, if not at `listen`."),
    Setting("members", "members", "", "", "The nodes that founded the cluster, for ever; none for a single node."),
    Setting("joins", "flag", False, "", "It was added: `members` say where the cluster is, not who founded it."),
    _integer("processes", 1, "nodes", 1, NODES_MAX, "Nodes of a cluster of its own on this machine, each a process."),
    _integer("shards", 4, "shards", 1, 4_096, "Raft groups; fixed when the cluster is made."),
    _integer(
        "copies",
        5,
        "nodes",
        COPIES_MIN,
        5,
        "Nodes that hold each shard but the first, at most; fixed like `shards`.",
        "with fewer a shard stops for good with one lost disk",
    ),
    Setting("insecure", "flag", False, "", "Allow listening beyond loopback without TLS."),
    Setting("server_certificate", "path", "", "PEM", "Certificate of this node for clients."),
    Setting("server_key", "path", "", "PEM", "Its private key."),
    Setting("client_ca", "path", "", "PEM", "Certificate authority of clients' certificates."),
    Setting("client_certificate_required", "flag", False, "", "Refuse clients without a certificate of `client_ca`."),
    Setting(
        "operators", "names", "", "", "Clients that may change nodes and decide by hand; none: whoever may connect."
    ),
    Setting("peer_certificate", "path", "", "PEM", "Certificate of this node for peers; its CN is the node's name."),
    Setting("peer_key", "path", "", "PEM", "Its private key."),
    Setting("peer_ca", "path", "", "PEM", "Certificate authority of all nodes."),
    Setting("peer_ca_key", "path", "", "PEM", "Its private key, on two nodes that vote on shard 0; else none."),
    _integer("check_after_ms", 6_000, "ms", 1_000, 86_400_000, "Age at which a half is first asked about."),
    _integer("orphan_after_ms", 3_000, "ms", 0, 3_600_000, "Absence of an instance after which others are asked."),
    _integer("checks_per_session", 64, "checks", 1, 10_000, "Checks one producer has open at once."),
    _integer("connections_max", 10_000, "connections", 1, 1_000_000, "Connections of clients; each is an open file."),
    _integer("sessions_max", 10_000, "streams", 1, 1_000_000, "Sessions of producers, and as many produce streams."),
    _integer("subscriptions_max", 10_000, "streams", 1, 1_000_000, "Subscriptions, as many fetches, as many browses."),
    _integer("produce_frames_max", 256, "frames", 1, 65_536, "Frames under way on one produce stream."),
    _integer("produce_bytes_max", 16 << 20, "bytes", 1 << 20, 1 << 30, "Bytes under way on one produce stream."),
    Setting("validate_records", "flag", True, "", "Parse every record on arrival; lengths are checked in any case."),
    _integer(
        "heartbeat_ms",
        HEARTBEAT_MS,
        "ms",
        10,
        10_000,
        "Pause between a leader's heartbeats; unless it is set, half of `election_ms_min` at most.",
    ),
    _integer("election_ms_min", 1_000, "ms", 50, 60_000, "Shortest silence before an election."),
    _integer("election_ms_max", 2_000, "ms", 100, 120_000, "Longest silence before an election."),
    _integer(
        "balance_interval_ms",
        30_000,
        "ms",
        0,
        3_600_000,
        "Pause between looks whether this node leads more shards than its share; 0: never.",
    ),
    _integer("entry_bytes_max", 1 << 20, "bytes", 65_536, 8 << 20, "Frames joined into one Raft entry."),
    _integer("queue_bytes_max", 64 << 20, "bytes", 8 << 20, 4 << 30, "Proposals waiting per shard, then OVERLOADED."),
    _integer("segment_bytes", 256 << 20, "bytes", 1 << 20, 4 << 30, "Size of a log segment."),
    _integer("flush_log_bytes", 256 << 20, "bytes", 1 << 20, 16 << 30, "Log after which the store is flushed."),
    _integer("flush_interval_ms", 30_000, "ms", 100, 3_600_000, "Time after which the store is flushed."),
    _integer("free_bytes_min", 512 << 20, "bytes", 0, 1 << 50, "Free disk space below which writes are refused."),
    _integer("ballast_bytes", 64 << 20, "bytes", 0, 64 << 30, "Reserve for writing what frees a full disk."),
    _integer(
        "retention_interval_ms",
        5_000,
        "ms",
        100,
        3_600_000,
        "Least pause between looks at what may go; with very many queues it is up to 60 s.",
    ),
    _integer(
        "trim_batches_max", 1_000, "batches", 1, 100_000, "Batches that one trimming of a queue removes, 4,096 at most."
    ),
    _integer(
        "dead_letters_kept_ms", 1_209_600_000, "ms", 0, 3_153_600_000_000, "Time dead letters are kept; 0: for ever."
    ),
    _integer("carry_share_percent", 20, "%", 0, 100, "Part of old log files copied to free them; more if room is low."),
    _integer("carry_bytes_per_second", 32 << 20, "bytes/s", 64 << 10, 1 << 40, "Copied so at most."),
    _integer("log_kept_bytes", 1 << 30, "bytes", 0, 1 << 50, "Least log kept whole for followers that are behind."),
    _integer("scrub_bytes_per_second", 4 << 20, "bytes/s", 0, 1 << 40, "Log read so at most to find damage; 0: never."),
    _integer("scrub_interval_ms", 86_400_000, "ms", 1_000, 31_536_000_000, "Pause between readings of the whole log."),
    Setting(
        "rebuild_damaged", "flag", True, "", "A shard whose log is damaged is rebuilt from the others; else: no start."
    ),
    _integer(
        "snapshot_bytes_per_second",
        64 << 20,
        "bytes/s",
        64 << 10,
        16 << 30,
        "Snapshots sent so at most. Keep it above what is published to a shard, or a copy may never catch up.",
    ),
    _integer("drain_ms_max", 20_000, "ms", 0, 600_000, "Time for calls to finish when the node is told to stop."),
    Setting("log_level", "choice", "info", "", "How much is logged.", choices=("debug", "info", "warning", "error")),
)


AGREED = (
    "heartbeat_ms",
    "election_ms_min",
    "election_ms_max",
    "balance_interval_ms",
    "entry_bytes_max",
    "client_certificate_required",
    "operators",
    "check_after_ms",
    "orphan_after_ms",
    "dead_letters_kept_ms",
    "copies",
)
"""Settings that a new node takes over from the one that let it in, unless its command line says otherwise; of `copies`
it may not."""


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
    """One node of the cluster. `zone`: what may fail as a whole and take it along, such as a machine; "": not said."""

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
    peer_certificate: Path | None
    peer_key: Path | None
    peer_ca: Path | None
    peer_ca_key: Path | None
    check_after_ms: int
    orphan_after_ms: int
    checks_per_session: int
    connections_max: int
    sessions_max: int
    subscriptions_max: int
    produce_frames_max: int
    produce_bytes_max: int
    validate_records: bool
    heartbeat_ms: int
    election_ms_min: int
    election_ms_max: int
    balance_interval_ms: int
    entry_bytes_max: int
    queue_bytes_max: int
    segment_bytes: int
    flush_log_bytes: int
    flush_interval_ms: int
    free_bytes_min: int
    ballast_bytes: int
    retention_interval_ms: int
    trim_batches_max: int
    dead_letters_kept_ms: int
    carry_share_percent: int
    carry_bytes_per_second: int
    log_kept_bytes: int
    scrub_bytes_per_second: int
    scrub_interval_ms: int
    rebuild_damaged: bool
    snapshot_bytes_per_second: int
    drain_ms_max: int
    log_level: str
    said: frozenset[str] = field(default=frozenset(), compare=False, repr=False)
    """Keys of those that somebody set: the others have their defaults."""
    warnings: tuple[str, ...] = field(default=(), compare=False, repr=False)
    """What the operator should know about how the values were read."""


assert [each.name for each in fields(ServerSettings)] == [*(setting.key for setting in SETTINGS), "said", "warnings"]


SEVERAL = """\
`zone` of a member says what may fail as a whole and take the node along: give the nodes of one machine the same.
`tallymq cluster health` then says what the loss of that machine would take.

`tallymqd --processes 3` runs a cluster of three nodes on this machine, each in a process of its own, under one that
starts a node again when it ends: after half a second, then twice as long each time, up to 30 s, and from the
beginning once it ran for a minute. One that ends for wrong settings (exit code 2) is not started again.

- Each node has a directory in `data`, `node-1` and so on, and ports 100 above those of the one before: clients at
  7070, 7170, 7270, peers at 7071, 7171, 7271. `listen_metrics` serves the metrics of all, with a label `node`, and
  one `/health`, which is ok where each node is; each node's own are on loopback from the port after it on.
- Every other setting goes to all nodes. Their logs come together: each line says its `process`.
- Peers have certificates of an authority in `data`/certificates, made there unless a `ca.pem` and `ca-key.pem` of
  yours (an elliptic curve's) lie there before the first start, and made anew at a start before they end. Guard
  `ca-key.pem`.
- With four processes and more a new cluster has `copies` 3, and three `shards` for each process beside the first one,
  unless you say otherwise: so each node has a part of the work, and the machine more cores for it. More than five
  need `copies` below 5.
- More than four `shards` share the memory that proposals may take while the disk stalls: `queue_bytes_max` is less
  then, 16 MiB and `produce_bytes_max` at least, unless you set it.
- The number, `listen`, `listen_peers`, `cluster`, `shards` and `copies` stay as they were at the first start. More
  nodes come with `tallymq node add`; for machines elsewhere to join, `listen` and `listen_peers` must be addresses
  that they reach. On a machine of a cluster that `members` names, start one `tallymqd` for each node instead.
- SIGTERM and Ctrl-C drain all nodes, a second one ends them at once, and so does whatever ends the first process.
  Under systemd set `KillMode=mixed`, as the example in `packaging/systemd` does.
"""
"""Of the page: what is to be said of several nodes on one machine."""


_INTRODUCTION = """\
`tallymqd` without arguments runs one node with the defaults below. Settings come from three sources, and a later one
overrides an earlier one:

1. a TOML file of up to 1 MiB, named by `--config` or `TALLYMQ_CONFIG`;
2. environment variables;
3. options: `--node`, `--data`, `--listen`, `--listen-peers`, `--listen-metrics`, `--processes`, `--insecure`, and
   `--set KEY=VALUE` for any setting.

## Checking a configuration

Add `--check` to the command that you would run: `tallymqd --config node.toml --check`. It validates the values, loads
the certificates and keys, resolves the host names to listen on, and compares the settings with the data directory. It
writes nothing, binds no port and contacts no other node, so it is safe beside a running node. For the same reason it
cannot tell whether a port is free, whether an address belongs to this machine, or whether a join token is still valid.

| exit code | meaning, for a start and for `--check` |
| --- | --- |
| 0 | The node was stopped, or the check passed. Warnings go to standard error. |
| 1 | A failure that is not in the settings: a port or data directory in use, a full disk, damaged data. |
| 2 | A wrong setting, named in the message. This includes unusable certificates and another node's data directory. |

## Writing values

All three sources accept the same forms. In a file, anything but a plain number, `true` and `false` needs quotes.

| kind | examples | notes |
| --- | --- | --- |
| number | `6000`, `"6000"`, `"6,000"` | |
| duration (ms) | `"500ms"`, `"1.5s"`, `"5 min"`, `"1h30m"`, `"7d"`, `"2w"` | A plain number is milliseconds. |
| size, rate | `"64MiB"`, `"1Gi"`, `"10GB"`, `"32MiB/s"` | `GB` is 1000³ bytes, `GiB` 1024³. A bare `G` is rejected. |
| flag | `true`, `"yes"`, `"on"`, `1` | Flags and `log_level` ignore case. |
| list | `["ann", "ops"]`, `"ann, ops"` | For `operators` and `members`. |
| address | `"mq1:7070"`, `"[::1]:7070"`, `"tally://mq1:7070"` | The URL of a client address defaults to port 7070. |
| path | `"~/data"`, `"$HOME/data"` | Only a leading `~` or variable is expanded. |

Files may be UTF-8 or UTF-16, with or without a byte order mark, and with any line ends. No-break spaces and typographic
quotes count as plain ones. Keys ignore case and may use `-` for `_`. Blanks and quotes around a value are dropped.

Relative paths start at the working directory. If a path exists there exactly as written, such as data in a directory
named `~`, the node uses it and logs a warning. To move such data, stop the node, move the directory and start again.

An unknown `TALLYMQ_` variable is an error, so that a misspelling is noticed. The client's variables are exempt, and so
are those that Kubernetes sets for a Service whose name begins with `tallymq`, such as `TALLYMQ_SERVICE_HOST` and
`TALLYMQ_METRICS_PORT=tcp://...`.

## Settings
"""

_OPERATION = """\
## Addresses that clients are given

A node tells clients where each node is: `advertise`, else its `client` in `members`, else `listen`. Set `advertise`
when the node listens on all interfaces or sits behind a port mapping.

`0.0.0.0` and `::` are never given out. A node that would have to gives out `localhost` instead, which works only on
its own machine, and logs a warning. `--join` and `--processes` reject such an address. `--join` connects directly and
ignores `http_proxy` and related variables.

Clients may send an HTTP/2 ping every 5 seconds, with or without an open call.

## Supported systems

| system | server | tested |
| --- | --- | --- |
| Linux | supported | yes, on x86-64 |
| macOS | for development | only by simulating its system calls on Linux, never on a Mac |
| Windows | does not run; use WSL 2 or a Linux container | |

On macOS the node syncs with `F_FULLFSYNC`, or with `fsync` on a file system that lacks it. RocksDB's background
compactions use the sync call that RocksDB was built with, so they may not survive a power cut there. The scrub may read
cached pages instead of the disk, and the node does not detect CPU contention.
"""

_EXAMPLE = """\
A node of a cluster:

```toml
node = "node-1"
cluster = "bank"
data = "/var/lib/tallymq"
listen = "127.0.0.1:7070"
listen_peers = "127.0.0.1:7071"

[[members]]
node = "node-1"
peer = "127.0.0.1:7071"
client = "127.0.0.1:7070"

[[members]]
node = "node-2"
peer = "127.0.0.1:7171"
client = "127.0.0.1:7170"

[[members]]
node = "node-3"
peer = "127.0.0.1:7271"
client = "127.0.0.1:7270"
```
"""


def configuration_page() -> str:
    """Return docs/configuration.md: every setting, for people."""
    lines = [
        "# Configuration",
        "",
        *_INTRODUCTION.splitlines(),
        "",
        "| key | default | unit | allowed | environment | meaning |",
        "| --- | --- | --- | --- | --- | --- |",
    ]
    for setting in SETTINGS:
        default = str(setting.default).lower() if setting.kind == "flag" else setting.default
        shown = f"`{default}`" if default != "" else "none"
        lines.append(
            f"| `{setting.key}` | {shown} | {setting.unit} | {setting.allowed} | `{setting.variable}` "
            f"| {setting.meaning} |"
        )
    lines += [
        "",
        "Without `--config`, `node.toml` in the data directory is read, which `tallymqd --join` writes. `peer_ca_key`",
        "lets this node sign the certificates of new ones while `tallymq shard show 0` lists it as a voter.",
        "",
        "`copies` below the number of nodes lets a cluster bear more with each node: every shard but the first lives",
        "on so many of them, spread over nodes and zones, and stops with a majority of those. The first shard is on",
        "all nodes, and new topics have no queues there. All founders must say the same number, three at least: of two",
        f"copies one is no majority, so one lost disk would stop their shard for good. There may be {NODES_MAX} nodes.",
        "Without it each node holds all shards: there may be five, and more of them outlive more losses instead.",
        "",
        "`operators` says by their common names which clients may add, remove and replace nodes, hand shards over,",
        "cancel operations, and decide transactions by hand. Where it is empty, whoever may connect may; but where",
        "nodes have `peer_certificate` and clients come from beyond loopback, nobody may change the nodes without a",
        "certificate of `client_ca`. Clients are asked for one only where `client_certificate_required` is set.",
        "A client whose common name has more than 256 bytes is refused, whatever it calls.",
        "",
        *SEVERAL.splitlines(),
        "",
        "Ports: 7070 clients, 7071 peers, 7072 metrics and health, all on loopback unless told otherwise. Listening",
        "beyond loopback without TLS is refused unless `insecure` is set. Where clients need TLS and metrics are",
        "served beyond loopback, metrics use the same certificate.",
        "",
        "Nodes believe each other: whoever has one node's `peer_key` can stop the whole cluster. Guard it as you guard",
        "the data. So can whoever has any certificate of `peer_ca` with the name of a node. Let that authority sign",
        "nodes alone, and give clients another one: where `client_ca` is the same, the log says so at each start.",
        "",
        _EXAMPLE,
        _OPERATION,
    ]
    return "\n".join(lines)
