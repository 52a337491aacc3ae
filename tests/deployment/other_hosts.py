"""Clients that reach a cluster with TLS at an address beyond loopback, as they do after `cluster init`.

`test_other_hosts.py` runs each function here in a network namespace of its own.
"""

import asyncio
import json
import os
import ssl
import sys
import threading
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tallymq import Tally, Tls
from tallymq.cli.authority import Authority
from tallymq.exceptions import Unauthenticated
from tallymq.proto import rocketmq_pb2
from tallymq.service.features.mqtt.front.reasons import Reason
from tallymq.service.features.remoting.front.codes import Reply
from tests.compatibility.releases import export
from tests.service.features.mqtt import raw as mqtt
from tests.service.features.remoting import raw as remoting
from tests.service.fronts.rocketmq import support as rocketmq
from tests.support.forks import run_cli
from tests.support.gateways import create_gateway
from tests.support.network import run
from tests.support.nodes import Cluster
from tests.support.releases import LATEST_RELEASE
from tests.support.secure import Certificates, channel_of_loop
from tests.support.upgrades import SETTINGS
from tests.support.waiting import wait_for

HOSTS = ["10.77.0.1", "10.77.0.2", "10.77.0.3"]
GATEWAY_HOST = "10.77.0.4"
HTTP_PORT, MQTT_PORT, REMOTING_PORT = 7072, 8883, 9876
PATIENCE_S = 300
ADVICE = "tallymq auth recover"


class Site:
    """Nodes and a gateway that ask for no client certificate, not yet started."""

    def __init__(self, folder, node_count):
        self.files = Certificates(folder / "certs", "server")
        tls = {"server_certificate": self.files.certificate, "server_key": self.files.key}
        self.cluster = Cluster.create(folder, node_count, SETTINGS | tls, hosts=HOSTS[:node_count])
        Authority.open(self.files.folder).issue("server", [*HOSTS, GATEWAY_HOST], days=365)
        self.gateway = create_gateway(self.cluster, settings=tls | {"upstream_ca": self.files.ca}, host=GATEWAY_HOST)
        self.servers = [*self.cluster.nodes, self.gateway]
        for server in self.servers:
            server.certificates = self.files
            server.environment = {
                "TALLYMQ_LISTEN_HTTP": f"{server.host}:{HTTP_PORT}",
                "TALLYMQ_LISTEN_MQTT": f"{server.host}:{MQTT_PORT}",
                "TALLYMQ_LISTEN_ROCKETMQ_REMOTING": f"{server.host}:{REMOTING_PORT}",
            }
        self.key_file = folder / "admin.key"

    def start(self):
        for server in self.servers:
            server.start()
        for server in self.servers:
            server.wait_ready(PATIENCE_S)

    def cli(self, *words):
        ran = run_cli("--server", self.cluster.addresses, "--tls-ca", self.files.ca, "--timeout", "60s", *words)
        assert ran.returncode == 0, ran.stdout + ran.stderr
        return ran.stdout

    def as_administrator(self, *words):
        if not self.key_file.exists():
            recovered = self.cli("-o", "json", "auth", "recover", "--data", self.cluster.nodes[0].data)
            self.key_file.write_text(json.loads(recovered)["access_key"])
        return self.cli("--credential-file", self.key_file, *words)

    def client(self, url="", **options):
        return Tally(url or self.cluster.url, tls=Tls(self.files.ca), timeout_s=60, **options)

    def fetch(self, server, path, body=None):
        """Return the status and the text of an anonymous HTTP request, after any redirect."""
        try:
            url = f"https://{server.host}:{HTTP_PORT}{path}"
            with urllib.request.urlopen(url, body, timeout=60, context=self.files.context()) as reply:
                return reply.status, reply.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()


async def publish_over_other_protocols(site, server):
    """Return the replies to an anonymous client of MQTT, and of RocketMQ's gRPC and remoting protocols."""
    tls = ssl.create_default_context(cafile=site.files.ca)
    device = mqtt.Raw(*await asyncio.open_connection(server.host, MQTT_PORT, ssl=tls))
    reason = (await device.connect("device")).reason or await device.publish("orders")
    device.writer.close()
    async with channel_of_loop(server.client_address, site.files) as channel:
        sent = await rocketmq.Client(channel).send(rocketmq.message())
    producer = remoting.Raw(*await asyncio.open_connection(server.host, REMOTING_PORT, ssl=tls), "", remoting.JSON)
    reply = await producer.send()
    producer.close()
    return reason, sent.status.code, reply.code


def expect_refusals(site, server):
    status, text = site.fetch(server, "/v1/topics/orders/messages", b"{}")
    assert status == 401
    assert ADVICE in text
    _, page = site.fetch(server, "/")
    assert 'name="credential"' in page
    assert ADVICE in page
    replies = asyncio.run(publish_over_other_protocols(site, server))
    assert replies == (Reason.NOT_AUTHORIZED, rocketmq_pb2.UNAUTHORIZED, Reply.DENIED)
    with site.client(f"tally://{server.client_address}", service="billing") as tally:
        with pytest.raises(Unauthenticated, match=ADVICE):
            tally.publish("orders", "anonymous")
        tally.consumer("orders")(lambda message: None)
        with pytest.raises(Unauthenticated, match=ADVICE):
            tally.start()


def new_cluster(folder):
    # The queue has one leader, so the other node forwards.
    site = Site(folder, node_count=2)
    with Cluster(site.servers):
        site.start()
        site.as_administrator("topic", "create", "orders", "--queues", "1")
        for server in site.servers:
            expect_refusals(site, server)
        for url in (site.cluster.url, f"tally://{site.gateway.client_address}"):
            with site.client(url) as tally:
                health = tally.admin.cluster_health()
                assert health.nodes_answering == 2
                assert health.checks["leaders"] == "ok"
                assert health.checks["groups"] == "notice"
                assert [each.check for each in tally.admin.ok_to_stop(["node-1"]).reasons] == ["redundancy"]

        site.as_administrator("auth", "enable", "--audit-only")
        for server in site.servers:
            wait_for("the new mode", lambda server=server: site.fetch(server, "/v1/topics")[0] == 200)
            assert asyncio.run(publish_over_other_protocols(site, server)) == (0, rocketmq_pb2.OK, Reply.OK)


def upgrade_of_an_open_cluster(folder):
    """Once the operator has opened a cluster, anonymous programs notice nothing of a rolling upgrade."""
    site = Site(folder, node_count=3)
    released = export(LATEST_RELEASE, folder / "released")
    current = {server.name: server.environment for server in site.servers}
    for server in site.servers:
        server.environment = server.environment | released
    received, is_done = set(), threading.Event()

    def send():
        number = 0
        while not is_done.wait(0.02):
            tally.publish("orders", number)
            number += 1
        return number

    def wait_for_traffic():
        before = len(received)
        wait_for("more messages", lambda: sending.done() or len(received) >= before + 50, PATIENCE_S)

    with Cluster(site.servers), ThreadPoolExecutor(1) as pool:
        site.start()
        site.as_administrator("auth", "enable", "--audit-only")
        for server in site.servers:
            wait_for("the new mode", lambda server=server: site.fetch(server, "/v1/topics")[0] == 200)
        with site.client(service="billing") as tally:
            tally.declare_topic("orders")
            tally.consumer("orders")(lambda message: received.add(message.json()))
            tally.start()
            sending = pool.submit(send)
            try:
                wait_for_traffic()
                for server in site.servers:
                    if server is not site.gateway:
                        wait_for("consent", lambda name=server.name: tally.admin.ok_to_stop([name]).ok, PATIENCE_S)
                    assert server.stop() == 0
                    server.environment = current[server.name]
                    server.start()
                    server.wait_ready(PATIENCE_S)
                    wait_for_traffic()
            finally:
                is_done.set()
            sent = set(range(sending.result()))
            wait_for("the last messages", lambda: received == sent, PATIENCE_S)
        assert site.fetch(site.gateway, "/v1/topics/orders/messages", b"{}")[0] < 300

        # This is what the programs would have met in a closed cluster.
        site.as_administrator("auth", "disable", "--yes")
        for server in site.servers:
            wait_for("the new mode", lambda server=server: site.fetch(server, "/v1/topics")[0] == 401)
            expect_refusals(site, server)


if __name__ == "__main__":
    assert os.getpid() == 1, "it changes the network: run it through test_other_hosts.py"
    run("ip", "link", "set", "lo", "up")
    for host in (*HOSTS, GATEWAY_HOST):
        run("ip", "address", "add", f"{host}/32", "dev", "lo")
    globals()[sys.argv[1]](Path(sys.argv[2]))
