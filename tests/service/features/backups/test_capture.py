"""A node's side of a backup, on a real log and store in this process."""

import asyncio

import pytest

from tallymq._shared.backup.repository import Repository
from tallymq._shared.backup.storage import open_storage
from tallymq.proto import admin_pb2 as admin
from tallymq.proto import messaging_pb2
from tallymq.proto.backup_records import decode_bodies
from tallymq.raftlog.errors import DiskFull
from tallymq.raftlog.storage.keys import state_key
from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.core.errors import Refused
from tallymq.service.features.backups import admin as use_cases
from tallymq.txn.model.commands import Barrier
from tests.support.service.running import SECONDS, batch, bodies, running
from tests.support.waiting import wait_for

pytestmark = pytest.mark.long
LONG_MS = 3_600_000


class Node:
    def __init__(self, served):
        self.served = served
        self.backups = use_cases.BackupAdmin(served.node.parts.cluster)
        self.shard = served.host.shards[0]
        self.log, self.store = served.host._opened.log, served.host._opened.store

    async def publish(self, text):
        request = messaging_pb2.PublishRequest(batches=[batch("orders", bodies(text), 0, 1)])
        await self.served.messaging.Publish(request, timeout=SECONDS)

    async def capture(self, session=1):
        await self.backups.begin_backup(SYSTEM, session, LONG_MS)
        await self.backups.confirm_backup(SYSTEM, session)

    async def read(self, part=admin.BACKUP_PART_BODIES, session=1):
        return (await self.backups.get_backup_page(SYSTEM, session, 0, part, b"", 0, (1 << 64) - 1)).data


async def until(condition):
    await asyncio.to_thread(wait_for, "the condition", condition)


@pytest.fixture
async def node(tmp_path, monkeypatch):
    monkeypatch.setattr(use_cases, "PAUSE_MS_MAX", LONG_MS)
    monkeypatch.setattr(use_cases, "WATCH_S", 0.01)
    monkeypatch.setattr("tallymq.raftlog.node.reclaimer.REST_S", 0.01)
    async with running(tmp_path, instant=False, shards="1", ballast_bytes="0") as served:
        await until(lambda: served.host.shards[0].is_leader)
        await served.create_topic("orders", 1)
        node = Node(served)
        await node.publish("early")
        yield node


async def test_a_write_waits_for_the_confirmation_and_is_not_in_the_backup(node):
    await node.backups.begin_backup(SYSTEM, 1, LONG_MS)
    late = asyncio.create_task(node.publish("too late"))
    await until(lambda: node.shard.callers[0])
    with pytest.raises(Refused, match="has not confirmed"):
        await node.read()
    await node.backups.confirm_backup(SYSTEM, 1)
    await late
    data = await node.read()
    assert (b"early" in data, b"too late" in data) == (True, False)


async def test_writes_resume_without_the_client_and_the_capture_is_then_rejected(node):
    async def confirm_late():
        await node.backups.begin_backup(SYSTEM, 1, 50)
        await node.shard.propose(Barrier())
        await node.backups.confirm_backup(SYSTEM, 1)

    with pytest.raises(Refused, match=r"resumed writing|in flight"):
        await asyncio.wait_for(confirm_late(), SECONDS)
    assert node.log.flushes.pins == 0


async def test_bodies_that_are_deleted_and_reclaimed_meanwhile_stay_readable(node):
    await node.capture()
    first = node.log.segments.numbers()[0]
    for _ in range(12):
        await node.publish("x" * 900_000)
    await node.served.admin.DeleteTopic(admin.DeleteTopicRequest(name="orders"), timeout=SECONDS)

    async def flush_until(condition):
        loop = asyncio.get_running_loop()
        await until(lambda: loop.call_soon_threadsafe(node.served.host._upkeep.request) and condition())

    await flush_until(lambda: node.log.flushes.released >= first)
    flushes = node.served.host.flushes
    await flush_until(lambda: node.served.host.flushes > flushes + 1)
    assert b"early" in await node.read()
    await node.backups.end_backup(SYSTEM, 1)
    await flush_until(lambda: first not in node.log.segments)


@pytest.mark.parametrize("cause", ["idle", "full disk"])
async def test_sessions_are_limited_and_released(node, monkeypatch, cause):
    for session in range(1, use_cases.SESSIONS_MAX + 2):
        await node.capture(session)
    assert node.log.flushes.pins == use_cases.SESSIONS_MAX
    if cause == "idle":
        monkeypatch.setattr(use_cases, "IDLE_S_MAX", 0)
    else:
        monkeypatch.setattr(type(node.served.host), "write_error", DiskFull("full"))
    await until(lambda: node.log.flushes.pins == 0)
    with pytest.raises(Refused, match="waited too long"):
        await node.read(session=2)


async def test_a_long_run_of_tombstones_is_cleared_for_the_next_attempt(node, monkeypatch):
    monkeypatch.setattr("tallymq.raftlog.snapshot.export.TOMBSTONES_MAX", 8_000)
    assert node.store.write([(state_key(0, 0, b"E" + number.to_bytes(20)), None) for number in range(12_000)])
    await node.capture()
    with pytest.raises(Refused, match="clearing deleted keys"):
        await node.read(admin.BACKUP_PART_STATE)
    await until(lambda: not node.backups._sweeping)
    await node.capture()
    assert b"orders" in await node.read(admin.BACKUP_PART_STATE)


async def test_an_entry_that_exceeds_a_grpc_message_is_backed_up(bare_cli, tmp_path):
    settings = {"shards": "1", "ballast_bytes": "0", "entry_bytes_max": str(8 << 20)}
    async with running(tmp_path, instant=False, **settings) as served:
        node = Node(served)
        await until(lambda: node.shard.is_leader)
        await served.create_topic("orders", 1)
        await node.publish("a" * 1_500_000)
        # Publishes that wait together share an entry.
        node.shard.pause()
        published = asyncio.gather(*[node.publish(letter * 3_900_000) for letter in "bc"])
        await until(lambda: node.shard.callers[1] > 7_800_000)
        node.shard.resume()
        await published
        words = "--server", str(served.node.address), "--timeout", "60s", "backup", "create", str(tmp_path / "backups")
        done = await asyncio.to_thread(bare_cli, *words)
    assert done.code == 0, done.err
    repository = Repository(open_storage(str(tmp_path / "backups")))
    (chunk,) = repository.read_chunks(repository.read_manifest(repository.find()).shards[0].bodies)
    assert all(any(letter * 3_900_000 in body[-1] for body in decode_bodies(chunk)) for letter in (b"b", b"c"))


async def test_a_damaged_body_fails_the_backup(node, tmp_path):
    await node.capture()
    for path in (tmp_path / "data/log").iterdir():
        if (at := path.read_bytes().find(b"early")) >= 0:
            with path.open("r+b") as file:
                file.seek(at)
                file.write(b"E")
    with pytest.raises(Refused) as raised:
        await node.read()
    assert raised.value.name == "BODY_DAMAGED"
