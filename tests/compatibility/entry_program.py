"""Run with a release: print its state machine version, and each entry of a JSON file as the release understands it."""

import json
import sys
from pathlib import Path

from tallymq.raftlog.transport.codec import UnknownEntry, decode_entry, encode_entry
from tallymq.txn.model.commands import Command
from tallymq.txn.model.types import STATE_MACHINE_VERSION


def encoded(command: Command) -> str:
    bodies = [bytes(batch.length) for batch in getattr(command, "batches", ())]
    return b"".join(encode_entry(1, [(command, bodies)])).hex()


def encoded_again(entry: str) -> str | None:
    try:
        return encoded(decode_entry(1, bytes.fromhex(entry)).commands[0])
    except UnknownEntry:
        return None


if __name__ == "__main__":
    entries = json.loads(Path(sys.argv[1]).read_text(encoding="utf-8"))
    print(json.dumps([STATE_MACHINE_VERSION, {name: encoded_again(entry) for name, entry in entries.items()}]))
