"""A reapplied range arrives once and in order, although every node is killed, and a reset checks all shards."""

import asyncio
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime

import pytest

from tallymq import AsyncTally, Tally, TallyError
from tallymq._base.records import outgoing
from tallymq.exceptions import OutOfRange
from tallymq.proto.headers import RELAYED_HEADER, content_hash
from tallymq.proto.messaging_pb2 import Record
from tests.support.nodes import Cluster
from tests.support.waiting import wait_for

pytestmark = pytest.mark.soak

COUNT, KEYS = 10_000, 50


async def fill(url):
    """Give each key its numbers in ascending order."""
    async with AsyncTally(url) as tally:
        for first in range(0, COUNT, KEYS):
            await asyncio.gather(*(tally.publish("orders", first + key, key=str(key)) for key in range(KEYS)))


@pytest.mark.parametrize("_attempt", range(4))
def test_a_range_outlives_its_caller_and_its_leaders(tmp_path, _attempt):
    """Only in some attempts does the metadata leader get a replica of the other shard that still lags."""
    with Cluster.create(tmp_path, node_count=3, settings={"shards": 2}) as cluster, ThreadPoolExecutor(1) as pool:
        cluster.start()
        with Tally(cluster.url) as tally:
            admin = tally.admin

            def stored():
                with suppress(TallyError):
                    return sum(each.next_offset for each in admin.describe_topic("orders").queues)
                return 0

            admin.create_topic("orders", queues=2, order="key")
            asyncio.run(fill(cluster.url))
            admin.create_group("stock")
            admin.reset_group("stock", "orders", to="latest")

            options = {"to": "earliest", "until": datetime.now(UTC), "reapply": True, "include_overtaken": True}
            pool.submit(admin.reset_group, "stock", "orders", **options)
            seen = wait_for("the first page", lambda: (count := stored()) > COUNT and count, pause_s=0.001)
            for node in cluster.nodes:
                node.kill()
            assert seen < 2 * COUNT, "the kill came too late"
            cluster.start()
            wait_for("the last page", lambda: stored() >= 2 * COUNT)
            wait_for("the end of the reset", lambda: admin.describe_group("stock").resets[-1].finished)
            assert stored() == 2 * COUNT

            by_key = defaultdict(list)
            for message in tally.receive("orders", group="stock", limit=COUNT):
                assert message.replay_epoch
                by_key[message.key].append(message.json())
                message.ack()
            assert by_key == {str(key): list(range(key, COUNT, KEYS)) for key in range(KEYS)}


def test_a_first_copy_is_found_on_the_shards_of_other_leaders(tmp_path):
    settings = {"shards": 3, "spread_queues": True, "balance_interval_ms": 500}
    with Cluster.create(tmp_path, node_count=3, settings=settings) as cluster:
        cluster.start()
        cluster.wait_balanced()
        with Tally(cluster.url) as tally:
            tally.admin.create_topic("orders", queues=3)
            tally.admin.create_group("stock")
            record = Record.FromString(outgoing("orders", "paid").record)
            headers = {RELAYED_HEADER: "0" * 16 + content_hash("orders", record)}

            def are_all_queues_used():
                tally.publish("orders", "paid", headers=headers)
                return all(each.next_offset for each in tally.admin.describe_topic("orders").queues)

            wait_for("a copy in each queue", are_all_queues_used)
            last = tally.publish("orders", "paid", headers=headers)
            queues = tally.admin.describe_topic("orders").queues
            with pytest.raises(OutOfRange, match="second copies") as refusal:
                tally.admin.reset_group("stock", "orders", queue=last.queue, offset=last.offset, reapply=True)
            assert f"found {sum(each.next_offset for each in queues) - 1}" in str(refusal.value)
