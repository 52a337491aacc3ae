"""Runs the commands of docs/runbooks/backup.md."""

import re
import shlex
from pathlib import Path

from tests.support.forks import run_server

PAGE = (Path(__file__).resolve().parents[4] / "docs/runbooks/backup.md").read_text(encoding="utf-8")
SMALL = {"free_bytes_min": 0, "ballast_bytes": 0, "segment_bytes": 4 << 20}


def commands(heading, url=""):
    """Return the arguments of each command under a heading."""
    block = re.search(rf"## {heading}\n.*?```sh\n(.*?)```", PAGE, re.DOTALL)[1]
    return [shlex.split(line.replace("/mnt/backups", shlex.quote(str(url))))[1:] for line in block.splitlines()]


def tallymqd(*words, folder=None):
    return run_server(*words, folder=folder)


def restore(cluster, url):
    """Restore the latest backup on every node."""
    first, *others = commands("Restore several nodes" if len(cluster.nodes) > 1 else "Restore one node", url)
    folder = cluster.nodes[0].folder.parent
    done = tallymqd(*first, folder=folder)
    assert done.returncode == 0, done.stderr
    options = re.search(r"--backup (?P<ID>\S+) --epoch (?P<EPOCH>\S+)", done.stdout)
    for node in cluster.nodes[1:]:
        printed = options.groupdict()
        done = tallymqd(*(printed.get(word, word.replace("node-2", node.name)) for word in others[0]), folder=folder)
        assert done.returncode == 0, done.stderr
