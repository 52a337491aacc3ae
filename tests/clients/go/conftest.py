"""The cluster that the tests of the Go library share."""

import pytest

from tests.support.nodes import QUICK_CHECK_SETTINGS, Cluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster.create(tmp_path_factory.mktemp("nodes"), settings=QUICK_CHECK_SETTINGS) as made:
        made.start()
        made.wait_leaders()
        yield made
