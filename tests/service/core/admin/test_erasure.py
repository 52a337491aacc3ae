"""An erasure begins only once the state has dropped all that was deleted or has expired."""

from tallymq.proto import admin_pb2
from tests.service.controllers.test_retention import first_offset, made, publish
from tests.service.running import SECONDS, running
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
