"""Measures the nodes, the SDK process and its tables. A sample maps "KIND: WHAT/WHERE" to a number."""

import contextlib
import json
import shutil
import sqlite3
import tempfile
from collections import Counter
from collections.abc import Mapping
from pathlib import Path

import psutil
from rocksdict import AccessType, Options, Rdict

from tallymq.databases import schema
from tallymq.raftlog.storage import keys as store_keys
from tallymq.txn.model import keys
from tests.endurance.activities import COUNTS_FILE
from tests.support.nodes import Node

_KINDS = {
    prefix: name.lower().replace("_", " ")
    for name, prefix in vars(keys).items()
    if isinstance(prefix, bytes) and not name.startswith("_")
}


def sample(nodes: list[Node], client_pid: int, folder: Path) -> dict[str, float]:
    """Return one sample. It lacks a node's keys or files if RocksDB replaced a file meanwhile."""
    found = _process("SDK", client_pid) | _tables(folder)
    found |= json.loads((folder / COUNTS_FILE).read_text())
    for node in nodes:
        found |= _process(node.name, node.process.pid)
        with contextlib.suppress(FileNotFoundError, shutil.Error):
            for part in ("log", "state"):
                found[f"disk: {part}/{node.name}"] = sum(each.stat().st_size for each in (node.data / part).iterdir())
            found |= {f"keys: {kind}/{node.name}": count for kind, count in _keys(node.data / "state").items()}
    return found


def _process(name: str, pid: int) -> dict[str, float]:
    process, what = psutil.Process(pid), "SDK" if name == "SDK" else "nodes"
    memory = process.memory_info()
    return {
        # The kernel may drop a program's file pages at any time, which would hide a leak.
        f"memory: {what}/{name}": memory.rss - memory.shared,
        f"descriptors: {what}/{name}": process.num_fds(),
        f"threads: {what}/{name}": process.num_threads(),
        f"cpu: seconds/{name}": round(sum(process.cpu_times()[:2]), 1),
    }


def _tables(folder: Path) -> Mapping[str, float]:
    rows = Counter[str]()
    for path in folder.glob("*.db"):
        with contextlib.closing(sqlite3.connect(path, timeout=60)) as db:
            for table in schema.table_names():
                rows[f"rows: {table}/SDK"] += db.execute(f"SELECT COUNT(*) FROM {table}").fetchone()[0]
    return rows


def _keys(state: Path) -> Mapping[str, int]:
    """Count the keys of a copy of a store, as of its last flush."""
    with tempfile.TemporaryDirectory() as copy:
        shutil.copytree(state, copy, dirs_exist_ok=True, ignore=shutil.ignore_patterns("LOG*"))
        try:
            store = Rdict(copy, Options(raw_mode=True), access_type=AccessType.read_only())
        except Exception:  # noqa: BLE001 - rocksdict has no exception types; the copy may be of two versions
            return {}
        with contextlib.closing(store):
            counts = Counter(map(_kind_of, store.keys()))
    return {"all": counts.total()} | dict.fromkeys(_KINDS.values(), 0) | counts


def _kind_of(key: bytes) -> str:
    if not key.startswith(store_keys._STATE):
        return "log locations" if key.startswith(store_keys._LOCATION) else "storage"
    own = key[store_keys.STATE_PREFIX_LENGTH :]
    return _KINDS.get(own[:2]) or _KINDS[own[:1]]
