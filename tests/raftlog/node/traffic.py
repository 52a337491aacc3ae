"""Test hosts, and traffic in which every message can be recomputed from its number."""

import asyncio
import hashlib
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import google_crc32c

from tallymq.raftlog.node.host import Host, HostSettings, ShardHandle
from tallymq.raftlog.settings import Member, TlsFiles
from tallymq.txn.model.commands import Decide, Decision, EnsureQueue, Prepare, Publish
from tallymq.txn.model.outcomes import Decided, Done, Prepared, Stored
from tallymq.txn.model.types import Batch, Effect, Identity
from tallymq.txn.queries import lookup
from tests.support.waiting import until

TOPIC = "ledger"
QUEUES = 4
END = b"\xff" * 64
# Fast elections that still tolerate a machine ten times busier than expected.
TIMES: Mapping[str, int] = {"heartbeat_ms": 50, "election_ms_min": 400, "election_ms_max": 900}


class RecordingListener:
    """Records a host's callbacks."""

    def __init__(self) -> None:
        self.notices: list[tuple[int, Effect]] = []
        self.leads: dict[int, bool] = {}
        self.new_leaders: list[int] = []
        self.members: list[int] = []
        self.reasons: list[str] = []
        self.peers: list[str] = []
        self.told: list[tuple[str, bytes]] = []

    def effects(self, shard: int, effects: Sequence[Effect]) -> None:
        self.notices += [(shard, effect) for effect in effects]

    def leadership(self, shard: int, is_leader: bool) -> None:
        self.leads[shard] = is_leader

    def leader_changed(self, shard: int) -> None:
        self.new_leaders.append(shard)

    def membership_changed(self, shard: int) -> None:
        self.members.append(shard)

    def peer_connected(self, peer: str) -> None:
        self.peers.append(peer)

    def peer_disconnected(self, peer: str) -> None:
        if peer in self.peers:
            self.peers.remove(peer)

    def peer_message(self, peer: str, payload: bytes | memoryview) -> None:
        self.told.append((peer, bytes(payload)))

    def stopped(self, reason: str) -> None:
        self.reasons.append(reason)


def settings_for(
    folder: Path, node: str = "n1", members: Sequence[Member] = (), tls: TlsFiles | None = None, **more: object
) -> HostSettings:
    """Return the settings of a node whose data is in `folder`/`node`."""
    port = next((member.port for member in members if member.node == node), 0)
    wanted = {**TIMES, "free_bytes_min": 0, "segment_bytes": 8 << 20, "listen_port": port, **more}
    return HostSettings(
        node=node, cluster="tests", data_directory=folder / node, members=tuple(members), tls=tls, **wanted
    )


@asynccontextmanager
async def running(settings: HostSettings, ear: RecordingListener | None = None) -> AsyncIterator[Host]:
    """Run a host. A single node leads every shard."""
    host = await Host.start(settings, ear or RecordingListener(), "test")
    try:
        if settings.alone:
            await until(lambda: all(shard.is_leader for shard in host.shards.values()))
        yield host
    finally:
        await host.stop()


def body_of(number: int, size: int = 0) -> bytes:
    """Return the deterministic body of message `number`."""
    seed = hashlib.sha256(number.to_bytes(8, "big")).digest()
    size = size or 40 + number % 3000
    return (seed * (size // len(seed) + 1))[:size]


def batch_of(shard: int, body: bytes, count: int = 1) -> Batch:
    return Batch(TOPIC, shard, QUEUES, count, 0, len(body), google_crc32c.value(body))


def identity_of(number: int) -> Identity:
    return Identity(7 + (number >> 32), number & 0xFFFFFFFF, time.time_ns() // 1_000_000 + 600_000)


async def ensure_queue(shard: ShardHandle) -> None:
    """Create the shard's queue of the test topic."""
    command = EnsureQueue(TOPIC, 1, shard.number, QUEUES, 0, 0)
    assert await shard.propose(command) == Done()


def publish(shard: ShardHandle, number: int, size: int = 0) -> asyncio.Future[object]:
    """Propose message `number`."""
    body = body_of(number, size)
    return shard.propose(Publish(identity_of(number), "producers", "", (batch_of(shard.number, body),)), (body,))


async def publish_all(shard: ShardHandle, numbers: Sequence[int]) -> list[int]:
    """Publish these at once; return their offsets."""
    results = await asyncio.gather(*[publish(shard, number) for number in numbers])
    assert all(isinstance(result, Stored) for result in results), results
    return [result.batches[0].first_offset for result in results]


async def transfer(shard: ShardHandle, number: int, count: int = 8, commit: int = 0b01010101) -> Prepared:
    """Prepare a frame of `count` transactions and decide all of them."""
    body = body_of(number)
    prepare = Prepare(identity_of(number), "producers", "", (batch_of(shard.number, body, count),), 60_000)
    prepared = await shard.propose(prepare, (body,))
    assert isinstance(prepared, Prepared)
    half = prepared.batches[0]
    everything = (1 << count) - 1
    decision = Decision(
        half.index, half.batch, prepare.identity.instance, prepare.identity.sequence, commit, everything ^ commit
    )
    decided = await shard.propose(Decide("producers", "", "call", (decision,)))
    assert isinstance(decided, Decided)
    assert decided.outcomes[0].refusal is None
    return prepared


def stored(shard: ShardHandle) -> dict[int, bytes]:
    """Return the visible messages of the shard's queue: each offset's batch, read from the log."""
    found: dict[int, bytes] = {}
    offset = 0
    while True:
        pieces = lookup.browse(shard.view, TOPIC, shard.number, offset, 500)
        if not pieces:
            return found
        for piece in pieces:
            for place in range(piece.count):
                found[piece.first_offset + place] = shard.read(piece.reference)
            offset = piece.first_offset + piece.count


def digest(shard: ShardHandle) -> str:
    """A digest of the whole applied state."""
    state = hashlib.sha256()
    start = b""
    while True:
        pairs = shard.view.range(start, END, 1000)
        if not pairs:
            return state.hexdigest()
        for key, value in pairs:
            state.update(len(key).to_bytes(4, "big") + key + len(value).to_bytes(4, "big") + value)
        start = pairs[-1][0] + b"\0"
