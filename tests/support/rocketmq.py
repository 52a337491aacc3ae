"""Clusters for RocketMQ's own clients, and the programs that drive those clients."""

import os
import subprocess
import sys
from contextlib import contextmanager
from itertools import count

from tests.support.nodes import QUICK_CHECKS, Cluster
from tests.support.ports import free_port
from tests.support.waiting import wait_for

SETTINGS = {
    "rocketmq_check_interval_ms": 1_000, "rocketmq_rollback_hold_ms": 3_000,
    "shards": 2, "check_after_ms": 1_000, "orphan_after_ms": 0, "segment_bytes": 8 << 20, "ballast_bytes": 0,
    "free_bytes_min": 0,
}  # fmt: skip
NUMBERS = count()


def command_line(cluster, *arguments, credential=""):
    command = [sys.executable, "-P", "-m", "tallymq.cli", "--server", cluster.addresses, *arguments, "-o", "json"]
    environment = {**os.environ, "TALLYMQ_CREDENTIAL": credential}
    ran = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120, check=False)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout


@contextmanager
def remoting_cluster(folder, node_count=3, **settings):
    """Yield a running cluster, and its nodes' remoting addresses as a client takes them."""
    with Cluster.create(folder, node_count, SETTINGS | settings) as cluster:
        addresses = [f"127.0.0.1:{free_port()}" for _ in cluster.nodes]
        for node, address in zip(cluster.nodes, addresses, strict=True):
            file = node.folder / "node.toml"
            file.write_text(f'listen_rocketmq_remoting = "{address}"\n{file.read_text()}')
            node.program = QUICK_CHECKS
        cluster.start()
        yield cluster, ";".join(addresses)


class RemotingWorld:
    """A running client with a producer, and a topic and a consumer group of its own."""

    def __init__(self, java, tally, **topic):
        self.java, self.tally = java, tally
        self.topic, self.group = f"topic-{next(NUMBERS)}", f"group-{next(NUMBERS)}"
        tally.admin.create_topic(self.topic, **topic)

    def start(self, operation, name="", **options):
        self.java(operation, name=name or operation, **{"topic": self.topic, "group": self.group} | options)

    def send(self, body=None, mode="", name="producer", **options):
        return self.java("send", name=name, topic=self.topic, body=body, mode=mode, **options)

    def pushed(self, count):
        return [self.java.next("pushed", self.topic) for _ in range(count)]

    def bodies(self, count):
        return sorted(each["body"] for each in self.pushed(count))

    def poll(self, count, name="lite"):
        found = []
        wait_for("the polled messages", lambda: found.extend(self.java("poll", name=name)) or len(found) >= count)
        return found

    def wait_for_no_lag(self):
        wait_for("the committed offsets", lambda: self.tally.admin.describe_group(self.group).lag == 0)

    def in_doubt(self):
        return sum(each.in_doubt for each in self.tally.admin.describe_topic(self.topic).queues)

    def dead_letters(self):
        return list(self.tally.admin.list_dead_letters(self.group, self.topic))
