"""A node with the topic "orders", before and after it enforces grants."""

import pytest

from tallymq.service.controllers import access as controller
from tallymq.service.core.access import revocation
from tests.support.service.access import Secured
from tests.support.service.running import running


@pytest.fixture
async def open_node(tmp_path, monkeypatch):
    monkeypatch.setattr(revocation, "RECHECK_S", 0.01)
    monkeypatch.setattr(controller, "CHECK_S", 0.01)
    async with running(tmp_path, instant=True, orphan_after_ms="0", shards="2") as node:
        await node.create_topic("orders", 1)
        yield Secured(node)


@pytest.fixture
async def secured(open_node):
    await open_node.enable()
    return open_node
