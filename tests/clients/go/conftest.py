"""The servers that the tests of the Go library share."""

import pytest

from tests.support.nodes import Cluster
from tests.support.servers import Postgres

QUICK_CHECKS = {"check_after_ms": 1000, "orphan_after_ms": 500}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster.create(tmp_path_factory.mktemp("nodes"), settings=QUICK_CHECKS) as made:
        made.start()
        made.wait_leaders()
        yield made


@pytest.fixture(scope="module")
def postgres():
    with Postgres() as server:
        yield server
