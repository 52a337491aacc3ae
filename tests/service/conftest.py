"""Nodes for tests of the service."""

from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.support import certificates
from tests.support.operations import admin_of
from tests.support.ports import free_ports
from tests.support.service.bootstrapped import MEMBERS, settle
from tests.support.service.light import Producers
from tests.support.service.running import Running, running


@pytest.fixture
async def instant(tmp_path: Path) -> AsyncIterator[Running]:
    """A node on the instant host."""
    async with running(tmp_path, instant=True) as node:
        yield node


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Running]:
    """A node on the real host."""
    async with running(tmp_path, instant=False) as running_node:
        yield running_node


@pytest.fixture
async def instant_small(tmp_path: Path) -> AsyncIterator[Running]:
    """A node on the instant host that allows four frames in flight per stream."""
    async with running(tmp_path, instant=True, produce_frames_max="4") as node:
        yield node


@pytest.fixture
async def instant_eager(tmp_path: Path) -> AsyncIterator[Running]:
    """A node on the instant host that asks other producers at once, with two checks in flight per producer."""
    async with running(tmp_path, instant=True, orphan_after_ms="0", checks_per_session="2") as node:
        yield node


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[Running]:
    """The leader of every shard of a three-node cluster on the instant host, after its startup writes."""
    async with running(tmp_path, instant=True, members=MEMBERS) as node:
        await settle(node)
        yield node


@pytest.fixture(params=["grpc", "light"])
async def producers(request: pytest.FixtureRequest) -> AsyncIterator[Producers]:
    """Opens Produce streams, on each transport in turn."""
    with closing(Producers(request.param)) as made:
        yield made


@pytest.fixture
def authority(tmp_path: Path) -> certificates.Authority:
    return certificates.Authority(tmp_path / "authority")


@pytest.fixture
def ports() -> dict[str, str]:
    keys = ("listen", "listen_peers", "listen_metrics")
    return {key: f"127.0.0.1:{port}" for key, port in zip(keys, free_ports(3), strict=True)}


@pytest.fixture
def admin(node):
    return admin_of(node.node.parts.broker)
