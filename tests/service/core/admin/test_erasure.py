"""An erasure begins only once the state has dropped all that was deleted or has expired."""

import grpc
import pytest

from tallymq.proto import admin_pb2
from tallymq.txn.model.commands import DeleteGroup, DropGroup, PutGroup
from tallymq.txn.queries import lookup
from tests.support.service.retention import first_offset, made, publish
from tests.support.service.running import SECONDS, running
from tests.support.waiting import until


async def erase(node, erasure_id=""):
    return await node.admin.EraseDeleted(admin_pb2.EraseDeletedRequest(erasure_id=erasure_id), timeout=SECONDS)


async def test_an_erasure_reports_that_it_waits_for_retention(tmp_path, monkeypatch):
    monkeypatch.setattr("tallymq.service.core.admin.cluster.erasure.TRIM_WAIT_S", 0)
    async with running(tmp_path, instant=False, retention_interval_ms="3600000", trim_batches_max="1") as node:
        await made(node, retention_bytes=1)
        for _ in range(5):
            await publish(node, "expired")
        erasure = await erase(node)
        assert not erasure.done
        assert "retention" in erasure.nodes[0].waits_for
        await until(lambda: first_offset(node) == 5)
        monkeypatch.setattr("tallymq.service.core.admin.cluster.erasure.TRIM_WAIT_S", SECONDS)
        assert (await erase(node, erasure.erasure_id)).nodes[0].remaining_bytes


async def test_an_erasure_is_refused_while_any_shard_has_state_of_a_deleted_group(tmp_path):
    async with running(tmp_path, instant=False, shards="2") as node:
        await made(node)
        node.node.parts.shards.reconcile.stop()
        shards = node.host.shards
        for shard in shards.values():
            await shard.propose(PutGroup("bank", 3, 600_000, 10, 100))
        await shards[0].propose(DeleteGroup("bank"))
        deletion = lookup.group_record(shards[0].view, "bank").deletion
        for shard in shards.values():
            with pytest.raises(grpc.aio.AioRpcError, match="group bank is still being deleted"):
                await erase(node)
            await shard.propose(DropGroup("bank", deletion, 100))
        assert (await erase(node)).erasure_id
