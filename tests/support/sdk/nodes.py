"""The real node that the tests of the client share."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.nodes import QUICK_CHECK_SETTINGS, QUICK_CHECKS, Cluster


@contextmanager
def node_with_quick_checks(folder: Path) -> Iterator[Cluster]:
    """Run one node with short waits before and between checks."""
    with Cluster.create(folder, node_count=1, settings=QUICK_CHECK_SETTINGS) as cluster:
        cluster.nodes[0].program = QUICK_CHECKS
        cluster.start()
        yield cluster
