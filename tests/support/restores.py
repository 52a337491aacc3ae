"""Loses a cluster of one node, and brings it back in a new epoch."""

import shutil
from pathlib import Path

from tests.support import forks
from tests.support.nodes import Cluster


def restore(cluster: Cluster, backups: Path, *options: str) -> None:
    """Kill the node, delete its data, restore a backup and start it."""
    (node,) = cluster.nodes
    if node.is_running:
        node.kill()
    shutil.rmtree(node.data)
    _begin_epoch(cluster, "restore", backups, *options)


def recover_from(cluster: Cluster, survivor: Path) -> None:
    """Kill the node, and recover it from an older copy of its data, as from a replica that lagged."""
    (node,) = cluster.nodes
    node.kill()
    shutil.rmtree(node.data)
    shutil.move(survivor, node.data)
    _begin_epoch(cluster, "recover", "--accept-data-loss")


def _begin_epoch(cluster: Cluster, *words: object) -> None:
    done = forks.run_server(*words, "--config", cluster.nodes[0].folder / "node.toml")
    assert done.returncode == 0, done.stderr
    cluster.start()
