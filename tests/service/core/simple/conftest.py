"""A node with a topic, for the tests of the simple API."""

import pytest

from tests.service.core.simple.calls import create_topic
from tests.support.service.running import running


@pytest.fixture
async def node(tmp_path):
    """A node on the instant host with four shards, and the topic "orders" with a queue on each."""
    async with running(tmp_path, instant=True, shards="4", orphan_after_ms="0") as started:
        await create_topic(started.admin)
        yield started


@pytest.fixture
def stub(node):
    return node.simple
