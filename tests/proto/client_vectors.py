"""Generates proto/client_vectors.json: what clients must compute alike in order to share a database.

`python tests/proto/client_vectors.py` rewrites the file. It follows clients/native-protocol.md, and uses no code of the
clients. The tests of the Python SDK and of the Go library compare their own results with the file.
"""

import hashlib
import json
from pathlib import Path
from typing import Any

import xxhash

from tallymq.proto import messaging_pb2

PATH = Path(__file__).resolve().parents[2] / "proto" / "client_vectors.json"
ID = "5fca32b1908d4a7e0000000700000001"
BORN_MS = 1_795_365_296_123
DATABASES = (
    ("bank.public", "1795365296123456"),
    ("bank", "db-1:3306 3e11fa47-71ca-11e1-9e33-c80aa9429562"),
    ("/srv/銀行.db", "1048577"),
)
MESSAGES = (
    ("transfers", "", "", b""),
    ("transfers", "lilei", "paid", b'{"amount":100}'),
    ("acme/orders", "李雷", 'a "tag" \\ /<é> \n\t\x01\x7f 😀', bytes(range(256))),
)


def database(name: str, server: str) -> dict[str, Any]:
    first, second = xxhash.xxh64_hexdigest(name.encode()), xxhash.xxh64_hexdigest(server.encode())
    return {
        "name": name,
        "server": server,
        "stamp": first + second,
        "server_row": f"server {first} {second}",
        "group": "bank-a",
        "foreign_row": f"foreign {xxhash.xxh64_hexdigest(b'bank-a')} {first}{second}",
    }


def message(topic: str, key: str, tag: str, body: bytes) -> dict[str, Any]:
    """A message that is the second of its topic and tag that a handler of the group bank-b publishes for `cause`."""
    content = xxhash.xxh64_hexdigest(b"\0".join([topic.encode(), key.encode(), body]))
    names = json.dumps(["bank-b", ID, topic, tag, 2])
    derived = hashlib.sha256(names.encode()).hexdigest()[:32]
    key_hash = xxhash.xxh64_intdigest(key.encode()) if key else 0
    plain = messaging_pb2.Record(key=key.encode(), tag=tag, body=body).SerializeToString()
    return {
        "topic": topic,
        "key": key,
        "tag": tag,
        "body": body.hex(),
        "born_time_ms": BORN_MS,
        "content_hash": content,
        "request_fingerprint": hashlib.sha256(f" {topic} {len(plain)} ".encode() + plain).hexdigest()[:32],
        "outbox_key_hash": str(xxhash.xxh64_intdigest(f"{topic}\0{key}".encode()) - 2**63 if key else 0),
        "group": "bank-b",
        "cause": ID,
        "number": 2,
        "derived_from": names,
        "derived_header": derived + xxhash.xxh64_hexdigest(f"{content} {BORN_MS}".encode()),
        "content_offset": str(-1 - xxhash.xxh64_intdigest(body, key_hash) // 4),
        "key_lock": f"{key_hash:016x}",
        "pruning_notice": xxhash.xxh128_hexdigest(f"bank-b {topic}".encode()),
    }


def vectors() -> dict[str, Any]:
    """Return all test vectors."""
    replayed = hashlib.sha256(f"{ID}:{BORN_MS}".encode()).hexdigest()[:32]
    return {
        "about": "Bodies are hexadecimal, and signed numbers of 64 bits are decimal strings. "
        "See clients/native-protocol.md for what each means.",
        "databases": [database(*each) for each in DATABASES],
        "inbox_ids": [
            {"id": ID, "replay_epoch": 0, "inbox_id": ID},
            {"id": ID, "replay_epoch": BORN_MS, "inbox_id": replayed},
        ],
        "messages": [message(*each) for each in MESSAGES],
    }


if __name__ == "__main__":
    PATH.write_text(json.dumps(vectors(), indent=1, ensure_ascii=False) + "\n", encoding="utf-8")
