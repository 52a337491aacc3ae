"""A node in this process, with the topics "orders" and, ordered by key, "accounts"."""

import pytest

from tallymq.service.core.access.authorizer import SYSTEM
from tests.service.fronts.rocketmq.support import Client
from tests.support.operations import admin_of
from tests.support.service.running import running


@pytest.fixture
def settings():
    return {}


@pytest.fixture
async def node(tmp_path, settings):
    (tmp_path / "secrets.key").write_text("k" * 32)
    common = {"shards": "2", "orphan_after_ms": "0", "secrets_key": str(tmp_path / "secrets.key")}
    async with running(tmp_path, instant=True, rocketmq_check_interval_ms="1000", **common | settings) as started:
        topics = admin_of(started.node.parts.broker).topics
        await topics.create_topic(SYSTEM, "orders", 2)
        await topics.create_topic(SYSTEM, "accounts", 2, ordered_by_key=True)
        yield started


@pytest.fixture
def client(node):
    return Client(node.channel)
