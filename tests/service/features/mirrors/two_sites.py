"""Two banks, 100 ms apart, through a partition. Run this module with `FOLDER NODES`, under `ISOLATED`.

It prints the median time of a local transfer in each phase. Sites of several nodes use mutual TLS, and each loses one.
"""

import json
import shlex
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from tests.service.features.mirrors.bank import TOPIC, Bank, in_order
from tests.service.features.mirrors.long_distance import LongDistance
from tests.support.machine import typed
from tests.support.network import Network
from tests.support.nodes import Cluster
from tests.support.waiting import wait_for

TRANSFERS = 15
"""Per site and phase."""


class Site:
    """A cluster in its own namespace, and a bank that applies the transfers of both sites."""

    def __init__(self, stack, network, folder, node_count, first_number):
        self.name, self.first_number, self.sent = folder.name, first_number, []
        hosts = [network.add(self.name)] * node_count
        settings = {"cluster": self.name, "insecure": True, "secrets_key": folder.with_name("secrets")}
        operator = "operator" if node_count > 1 else ""
        self.cluster = stack.enter_context(Cluster.create(folder, node_count, settings, hosts=hosts, operator=operator))
        certificates = self.cluster.nodes[0].certificates
        self.tls_options = shlex.join(certificates.words) if certificates else ""
        for node in self.cluster.nodes:
            node.wrapper = network.wrapper(self.name)
            node.start()
        for node in self.cluster.nodes:
            node.wait_ready(180)
        self.cluster.create_topic(TOPIC, order="key")
        self.bank = Bank(folder / "bank.db")
        tls = certificates and certificates.tls
        self.tally = stack.enter_context(self.bank.client(self.cluster.url, consumes=True, tls=tls))

    def cli(self, line):
        done = typed(f"tallymq --server {self.cluster.addresses} {self.tls_options} --timeout 90s -o json {line}", 180)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def transfer_ms(self):
        self.sent.append(self.first_number + len(self.sent))
        began_s = time.monotonic()
        self.bank.transfer(self.tally, self.sent[-1:])
        return (time.monotonic() - began_s) * 1_000


def phase(name, sites):
    times_ms = [site.transfer_ms() for _ in range(TRANSFERS) for site in sites]
    print(f"{name}: {median(times_ms):.1f} ms", flush=True)


def main(stack, folder, node_count):
    (folder / "secrets").write_text("k" * 32)
    network = Network()
    paris = Site(stack, network, folder / "paris", node_count, 0)
    tokyo = Site(stack, network, folder / "tokyo", node_count, 1_000_000)
    sites, link = (paris, tokyo), LongDistance(network, "paris", "tokyo", round_trip_s=0.1)
    phase("without mirrors", sites)
    for target, source in (sites, sites[::-1]):
        tls = source.tls_options.replace("--tls", "--from-tls")
        target.cli(f"mirror create m --from {source.cluster.addresses} --topic {TOPIC} {tls}")
    phase("mirrored", sites)
    link.is_cut = True
    phase("partitioned", sites)
    wait_for(
        "local transfers to be applied", lambda: all(site.bank.applied("") == in_order(site.sent) for site in sites)
    )
    assert len(tokyo.bank.applied("paris")) <= 2 * TRANSFERS
    if node_count > 1:
        wait_for("the connection to time out", lambda: tokyo.cli("mirror show m")["state"] == "retrying", 180, 2)
        assert tokyo.cli("mirror show m")["lag_ms"]
    link.is_cut = False
    phase("healed", sites)
    if node_count > 1:
        for site in sites:
            site.cluster.node(site.cluster.wait_leaders()[0]).kill()
        phase("without a node", sites)
    for target, source in (sites, sites[::-1]):
        total = len(target.sent) + len(source.sent)
        target.bank.wait_for(total)
        assert target.bank.applied(source.name) == in_order(source.sent)
        assert target.bank.applied("") == in_order(target.sent)
        # The inbox would hide a message that was stored twice.
        assert sum(each.next_offset for each in target.tally.admin.describe_topic(TOPIC).queues) <= total


if __name__ == "__main__":
    with ExitStack() as resources:
        main(resources, Path(sys.argv[1]), int(sys.argv[2]))
