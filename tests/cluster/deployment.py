"""A field with everything on: TLS, enforced grants, every protocol, a gateway and a second site."""

import secrets
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from tallymq import Message, Retry, Tally
from tallymq.admin import AccessKey, Grant
from tallymq.cli.authority import Authority
from tests.cluster.field import OPERATOR, Field
from tests.support.gateways import create_gateway
from tests.support.network import OUTSIDE
from tests.support.nodes import Cluster, serving
from tests.support.secure import Certificates

GATEWAY, SECOND_SITE = "gateway", "second-site"
HTTP_PORT, MQTT_PORT, ROCKETMQ_PORT, REMOTING_PORT = 7072, 8883, 8081, 9876
FRONTS = {
    "listen_http": f"0.0.0.0:{HTTP_PORT}",
    "listen_mqtt": f"0.0.0.0:{MQTT_PORT}",
    "listen_rocketmq_tls": f"0.0.0.0:{ROCKETMQ_PORT}",
    "listen_rocketmq_remoting": f"0.0.0.0:{REMOTING_PORT}",
    "webhook_targets": OUTSIDE,
}
"""Each server has a network namespace of its own, so all use the same ports."""
SMALL = {"free_bytes_min": 0, "ballast_bytes": 0, "segment_bytes": 4 << 20}
IMAGE_BYTES = 1 << 30
ADMIN_S = 120.0
RETRY = Retry(1000, "200ms..2s")
"""Enough attempts that no fault makes a dead letter."""


class Site:
    """A running cluster as its operator sees it. Programs share a certificate without grants, and each has a key."""

    def __init__(self, cluster: Cluster, certificates: Path, resources: ExitStack) -> None:
        self.cluster = cluster
        self.application = Certificates(certificates, "application")
        tally = Tally(cluster.url, tls=Certificates(certificates, OPERATOR).tls, timeout_s=ADMIN_S)
        self.admin = resources.enter_context(tally).admin

    def enforce_grants(self) -> None:
        """Make the operator an administrator, and deny everything else."""
        self.admin.add_grants(OPERATOR, [Grant("administer", "cluster")])
        self.admin.set_auth_mode("enforcing", administrator="root", key=AccessKey.generate())

    def add_user(self, name: str, *prefixes: str, signing: bool = False) -> AccessKey:
        """Create a user that may produce and consume where names start with the prefixes, by default its own name."""
        key = AccessKey.generate()
        self.admin.create_user(name, key, signing=signing)
        rights = [
            ("publish", "topic"),
            ("consume", "topic"),
            ("consume", "consumer_group"),
            ("decide", "producer_group"),
        ]
        self.admin.add_grants(name, [Grant(*right, f"{each}*") for right in rights for each in prefixes or [name]])
        return key

    def client(self, key: AccessKey, **options: Any) -> Tally:
        """Return a client of a user."""
        return Tally(self.cluster.url, tls=self.application.tls, credential=key.credential, **options)

    def is_at_rest(self) -> bool:
        """Return whether no message is in doubt, or held behind one that is."""
        topics = [self.admin.describe_topic(each.name) for each in self.admin.list_topics()]
        return not any(
            topic.missing_shards or any(each.in_doubt or each.held for each in topic.queues) for topic in topics
        )

    def read(self, topic: str) -> list[Message]:
        """Return all visible messages of a topic, queue by queue."""
        messages: list[Message] = []
        for queue in range(self.admin.describe_topic(topic).topic.queue_count):
            offset = 0
            while page := self.admin.browse_messages(topic, queue, offset=offset, limit=1_000):
                messages += page
                offset = page[-1].offset + 1
        return messages


class Deployment:
    """The servers of a run. `site` is the cluster on the field."""

    def __init__(self, field: Field, resources: ExitStack) -> None:
        self.field = field
        certificates, host = field.certificates.folder, field.network.add(GATEWAY)
        for name in ("application", "server"):
            Authority.open(certificates).issue(name, [host, OUTSIDE], days=365)
        self.server = Certificates(certificates, "server")
        """The certificate of every server that is not a node of the field."""
        self._tls = {name: value for name, value in serving(self.server).items() if name != "peer_ca_key"}
        settings = {**FRONTS, **self._tls, "webhook_ca": self.server.ca}
        self.gateway = create_gateway(field.cluster, GATEWAY, settings, host=host)
        self.gateway.wrapper = field.network.wrapper(GATEWAY)
        second = self.single_node(SECOND_SITE, cluster=SECOND_SITE, shards=2)
        field.others = {GATEWAY: self.gateway, SECOND_SITE: second.nodes[0]}
        for server in field.servers:
            server.start()
        field.wait_whole()
        self.site, self.second_site = (Site(each, certificates, resources) for each in (field.cluster, second))
        self.site.enforce_grants()
        self.second_site.enforce_grants()

    @property
    def hosts(self) -> list[str]:
        """The addresses of the nodes and the gateway."""
        return [server.host for server in (*self.field.nodes, self.gateway)]

    def single_node(self, name: str, **settings: object) -> Cluster:
        """Configure a cluster of one node outside the field. It sends no webhooks."""
        settings |= {**SMALL, **self._tls, "secrets_key": self.field.folder / "secrets.key"}
        cluster = Cluster.create(self.field.folder / "cluster" / name, 1, settings, hosts=[OUTSIDE])
        cluster.nodes[0].certificates = self.field.certificates
        return cluster


@contextmanager
def deployed(folder: Path, node_count: int, control: str, clocks: bool) -> Iterator[Deployment]:
    """Start all servers. Call it only in a process that `ISOLATED` started."""
    (folder / "secrets.key").touch(0o600)
    (folder / "secrets.key").write_text(secrets.token_hex(32))
    settings = {**FRONTS, "secrets_key": folder / "secrets.key", "webhook_ca": folder / "cluster/certs/ca.pem"}
    if control:
        # An unsynced flush would corrupt the store, and a node that does not start shows nothing about the checks.
        settings["flush_interval_ms"] = 3_600_000
    with Field(folder, node_count, IMAGE_BYTES, control, clocks, settings) as field, ExitStack() as resources:
        yield Deployment(field, resources)
