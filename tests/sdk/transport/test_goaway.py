"""A proxy's graceful GOAWAY moves new calls to another connection and leaves open streams alone."""

import pytest

from tallymq import AsyncTally
from tests.support.nginx import grpc_proxy
from tests.support.service.running import SECONDS, running
from tests.support.waiting import until


@pytest.mark.long
@pytest.mark.needs_nginx
async def test_a_goaway_ends_no_subscription_and_strands_no_delivery(tmp_path, caplog):
    caplog.set_level("INFO", "tallymq")
    received = []
    async with running(tmp_path / "node", instant=True) as node:
        await node.create_topic("orders", 1)
        with grpc_proxy(tmp_path, str(node.node.address), "keepalive_requests 10;") as address:
            async with AsyncTally(f"tally://{address}", timeout_s=SECONDS) as tally:

                @tally.consumer("orders", group="shipping", lease_s=10 * SECONDS)
                async def handle(message):
                    received.append(message.offset)

                await tally.start()
                caplog.clear()
                for number in range(50):
                    await tally.publish("orders", number)
                    await tally.admin.list_topics()
                await until(lambda: len(received) == 50)
                assert "reconnecting" not in caplog.text
                (connection,) = tally._runtime.cluster.channels._connections
            await until(lambda: not connection.live)
    assert sorted(received) == list(range(50))
