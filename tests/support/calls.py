"""Counts the calls that real servers have answered, from their metrics."""

import re
import urllib.request
from collections import Counter
from collections.abc import Iterable

from tests.support.nodes import CALL_S, Node

SAMPLE = re.compile(r'^tallymq_calls_total\{.*rpc="([^"]+)".*\} (\S+)$', re.MULTILINE)


def calls_of(servers: Iterable[Node]) -> Counter[str]:
    """Return the calls and frames by method, with any outcome. A stream counts when the server ends it."""
    found = Counter[str]()
    for server in servers:
        with urllib.request.urlopen(f"http://{server.host}:{server.metrics_port}/metrics", timeout=CALL_S) as reply:
            for method, count in SAMPLE.findall(reply.read().decode()):
                found[method] += int(float(count))
    return found


def open_streams(servers: Iterable[Node], method: str) -> int:
    """Return how many streams of a method of the Messaging service are open."""
    return sum(int(server.gauge(f'tallymq_pool_used{{pool="Messaging.{method}"}}')) for server in servers)
