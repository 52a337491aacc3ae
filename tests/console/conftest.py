"""The tests of one file share three nodes and a browser. Mark the file `long` and `needs_chromium`."""

from collections.abc import AsyncIterator, Iterator

import pytest

from tallymq.txn.model.types import STATE_MACHINE_VERSION
from tests.console.api import Api
from tests.console.browser import Console, address_of
from tests.console.tab import Tab
from tests.service.fronts.http.client import http_node
from tests.support.nodes import Cluster


@pytest.fixture
async def tab(tmp_path) -> AsyncIterator[Tab]:
    """A client without a browser, on a node of its own in this process, which has the topic `orders`."""
    async with http_node(tmp_path, stored_version=STATE_MACHINE_VERSION) as http:
        await http.ok("PUT /v1/topics/orders", json={"queue_count": 3})
        yield Tab(http)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory) -> Iterator[Cluster]:
    folder = tmp_path_factory.mktemp("console")
    settings = {"free_bytes_min": 0, "peer_ca_key": folder / "certs" / "ca-key.pem"}
    with Cluster.create(folder, settings=settings) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture
def console(browser, cluster) -> Iterator[Console]:
    """A tab on the second node. The test fails if the browser has logged an error."""
    tab = Console(browser, address_of(cluster.nodes[1]))
    yield tab
    tab.context.close()
    assert tab.errors == []


@pytest.fixture(scope="module")
def api(cluster) -> Api:
    return Api(address_of(cluster.nodes[0]))
