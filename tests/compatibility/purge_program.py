"""Run with any release from 0.5.0 on: print the results and the state after each entry around a delayed purge."""

from msgspec import msgpack

from tallymq.txn.model import commands as c
from tallymq.txn.model.types import Batch, Identity
from tests.support.view import Shard

DAY_MS = 86_400_000


def without_unused_fields(value):
    """Drop the empty fields at the end of each struct, which is where later releases add theirs."""
    if not isinstance(value, list):
        return value
    fields = [without_unused_fields(field) for field in value]
    while fields and not fields[-1]:
        fields.pop()
    return fields


def history(version: int) -> list[str]:
    shard = Shard()
    batch = Batch("t", 0, 1, 3, 0, 30, 0, (shard.now_ms + 9 * DAY_MS,) * 3)
    message_id = (1).to_bytes(8) + (1).to_bytes(4) + (1).to_bytes(4)
    lines = []
    for command in (
        c.RaiseVersion(version),
        c.EnsureQueue("t", 1, 0, 1, 0, 0),
        c.Publish(Identity(1, 1, shard.now_ms + 1_000), "p", "", (batch,)),
        c.PurgeDelayed("t", 1, 0, 100, 0, 0, b"", 100),
        c.CancelDelayed(message_id),
        c.DropQueue("t", 1, 0, 1),
        c.CancelDelayed(message_id),
        c.Expire(100),
        c.CancelDelayed(message_id),
    ):
        shard.now_ms += DAY_MS if isinstance(command, c.Expire) else 1
        result = shard.do(command)
        state = [(key, value and without_unused_fields(msgpack.decode(value))) for key, value in shard.view.items()]
        lines.append(f"{result} {state}")
    return lines


if __name__ == "__main__":
    print("\n".join(history(15)))
