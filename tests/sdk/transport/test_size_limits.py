"""A client behind nginx, which applies its size limit to the sum of a stream's requests."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from tallymq import AsyncTally
from tallymq._consume import credit
from tallymq.exceptions import BatchTooLarge
from tests.support.nginx import grpc_proxy
from tests.support.service.running import SECONDS, running
from tests.support.waiting import until

pytestmark = pytest.mark.needs_nginx


@asynccontextmanager
async def behind_nginx(folder, limit: str) -> AsyncIterator[AsyncTally]:
    async with running(folder / "node", instant=True) as node:
        await node.create_topic("orders", 1)
        with grpc_proxy(folder, str(node.node.address), f"client_max_body_size {limit};") as address:
            async with AsyncTally(f"tally://{address}", timeout_s=SECONDS) as tally:
                yield tally


async def publish_all(tally: AsyncTally, sizes: list[int], key: str = "") -> list:
    calls = (tally.publish("orders", os.urandom(size), key=key) for size in sizes)
    return await asyncio.gather(*calls, return_exceptions=True)


@pytest.mark.long
async def test_only_the_message_that_exceeds_the_limit_fails_and_its_error_names_the_limit(tmp_path):
    async with behind_nginx(tmp_path, "1m") as tally:
        # On a new stream nginx answers 413. On one that has had replies, it can only reset the stream.
        results = await publish_all(tally, [2_000_000])
        results += await publish_all(tally, [10])
        results += await publish_all(tally, [*[100_000] * 20, 2_000_000, *[100_000] * 20])
    errors = [results.pop(22), results.pop(0)]
    for error in errors:
        assert isinstance(error, BatchTooLarge)
        assert (error.definite, error.retryable) == (True, False)
        assert "413" in error.message
        assert "client_max_body_size" in error.hint
    assert sorted(receipt.offset for receipt in results) == list(range(41))


@pytest.mark.long
async def test_a_batch_that_exceeds_the_limit_is_split(tmp_path):
    async with behind_nginx(tmp_path, "32k") as tally:
        results = await publish_all(tally, [10_000] * 20, key="one")
    assert [receipt.offset for receipt in results] == list(range(20))


@pytest.mark.soak
async def test_a_subscription_is_replaced_before_its_grants_reach_the_limit(tmp_path, monkeypatch, caplog):
    caplog.set_level("INFO", "tallymq")
    monkeypatch.setattr(credit, "GRANTS_MAX", 10)
    received = []
    async with behind_nginx(tmp_path, "600") as tally:
        for number in range(100):
            await tally.publish("orders", number)
        caplog.clear()

        @tally.consumer("orders", group="shipping", prefetch=1, concurrency=1, lease_s=10 * SECONDS)
        async def handle(message):
            received.append(message.offset)

        await tally.start()
        await until(lambda: len(received) == 100)
        assert "reconnecting" not in caplog.text
