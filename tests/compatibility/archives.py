"""Packs a cluster's data directories into one small file, and restores them on other ports.

Data is recorded with the clock set to RECORDED_AT, so it is years old from the start and ages no further in any way
that matters: every lease, retry, delay and check is already due, and topics keep their messages for a hundred years.
"""

import json
import re
import sys
import tarfile
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path

from tests.compatibility.wire import Wire
from tests.support.nodes import Cluster
from tests.support.waiting import wait_for

RECORDED_AT = datetime(2020, 1, 1, tzinfo=UTC)
CENTURY_MS = 100 * 365 * 86_400_000
# Restored nodes first dial their recorded addresses. No other test listens on this loopback address.
RECORDED_HOST = "127.77.0.1"
SETTINGS = {
    "shards": 3,
    "segment_bytes": 1 << 20,
    "ballast_bytes": 0,
    "free_bytes_min": 0,
    "flush_interval_ms": 3_600_000,
    "dead_letters_kept_ms": 0,
    "orphan_after_ms": 0,
}
# RocksDB writes the host name into its tables, so recorded nodes run in a namespace with a neutral one.
_RENAME_HOST = "import os, socket, sys; socket.sethostname('localhost'); os.execv(sys.argv[1], sys.argv[1:])"
ANONYMOUS = ("unshare", "--map-root-user", "--uts", sys.executable, "-c", _RENAME_HOST)
# RocksDB's text log, which names paths and is never read.
_DIAGNOSTICS = re.compile(r"/state/LOG(\.old\.\d+)?$")


def cluster_to_record(folder: Path, environment: Mapping[str, str], node_count: int, **settings) -> Cluster:
    # Without TLS: certificates issued today are not valid yet at RECORDED_AT.
    cluster = Cluster.create(folder, node_count, SETTINGS | settings, tls=False, hosts=[RECORDED_HOST] * node_count)
    for node in cluster.nodes:
        node.environment, node.wrapper = environment, ANONYMOUS
    return cluster


def pack(cluster: Cluster, settings: dict, notes: dict, archive: Path, *more: Path) -> None:
    """Write the data directories of a stopped cluster and `more` folders, with `notes` about what they hold."""
    folder = cluster.nodes[0].folder.parent
    manifest = {"nodes": len(cluster.nodes), "settings": SETTINGS | settings, "notes": notes}
    (folder / "manifest.json").write_text(json.dumps(manifest, indent=1), encoding="utf-8")

    def anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
        member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
        member.mtime = int(RECORDED_AT.timestamp())
        return None if _DIAGNOSTICS.search(member.name) else member

    with tarfile.open(archive, "w:xz") as tar:
        for path in (folder / "manifest.json", *(node.data for node in cluster.nodes), *more):
            tar.add(path, str(path.relative_to(folder)), filter=anonymous)


def unpack(archive: Path, folder: Path) -> tuple[Cluster, dict]:
    """Return the recorded cluster, not started, with new ports and certificates, and the notes."""
    with tarfile.open(archive) as tar:
        manifest = json.load(tar.extractfile("manifest.json"))
        cluster = Cluster.create(folder, manifest["nodes"], manifest["settings"])
        tar.extractall(folder, filter="data")
    return cluster, manifest["notes"]


def start(cluster: Cluster) -> None:
    """Start a restored cluster and wait until every node gives clients the new addresses."""
    cluster.start()
    addresses = {node.client_address for node in cluster.nodes}
    with Wire(cluster) as wire:

        def has_moved(channel) -> bool:
            route = wire.ask(channel, "Route")
            return route is not None and {node.client_address for node in route.nodes} == addresses

        wait_for("the new addresses", lambda: all(map(has_moved, wire.channels)))
