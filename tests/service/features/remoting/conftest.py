"""A node in this process, with the topics "orders" and, ordered by key, "accounts"."""

import pytest

from tallymq.service.core.access.authorizer import SYSTEM
from tests.service.features.remoting.raw import Raw
from tests.support.operations import admin_of
from tests.support.ports import free_port
from tests.support.service.running import running


@pytest.fixture
def port():
    return free_port()


@pytest.fixture
def settings():
    return {}


@pytest.fixture
async def node(tmp_path, port, settings):
    (tmp_path / "secrets.key").write_text("k" * 32)
    common = {"shards": "2", "orphan_after_ms": "0", "secrets_key": str(tmp_path / "secrets.key")}
    common["rocketmq_check_interval_ms"] = "1000"
    async with running(
        tmp_path, instant=True, listen_rocketmq_remoting=f"127.0.0.1:{port}", **common | settings
    ) as started:
        topics = admin_of(started.node.parts.broker).topics
        await topics.create_topic(SYSTEM, "orders", 2)
        await topics.create_topic(SYSTEM, "accounts", 4, ordered_by_key=True)
        yield started


@pytest.fixture
async def connect(node, port):
    opened = []

    async def connect(*arguments, **options):
        opened.append(await Raw.open(port, *arguments, **options))
        return opened[-1]

    yield connect
    for each in opened:
        each.close()


@pytest.fixture
async def client(connect):
    return await connect()
