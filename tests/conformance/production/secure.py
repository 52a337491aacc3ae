"""A cluster as it runs in production: three nodes, mutual TLS, and enforced grants."""

import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from tallymq import Tally
from tallymq.admin import AccessKey, Grant
from tallymq.cli.authority import Authority
from tallymq.proto import broker_pb2_grpc
from tests.conformance.broker import QUEUES, Broker
from tests.conformance.rig import Rig
from tests.support.nodes import Cluster, Node
from tests.support.waiting import DEADLINE_S

OPERATOR = "operator"


@dataclass(frozen=True)
class SecureCluster:
    cluster: Cluster
    folder: Path
    tally: Tally
    stub: broker_pb2_grpc.BrokerStub

    def leader_of(self, topic: str) -> Node:
        shard = self.tally.admin.describe_topic(topic).queues[0].shard
        return self.cluster.node(self.cluster.wait_leaders()[shard])


@contextmanager
def secure_cluster(
    settings: Mapping[str, object] | None = None, create: Callable[..., Cluster] = Cluster.create
) -> Iterator[SecureCluster]:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="tallymq-cluster-")))
        settings = {"shards": QUEUES, **(settings or {})}
        cluster = stack.enter_context(create(folder, settings=settings, operator=OPERATOR))
        cluster.start()
        node = cluster.nodes[0]
        tally = stack.enter_context(Tally(cluster.url, tls=node.certificates.tls, timeout_s=DEADLINE_S))
        tally.admin.add_grants(OPERATOR, Grant.of_role("admin", "cluster"))
        tally.admin.set_auth_mode("enforcing", administrator="root", key=AccessKey.generate())
        yield SecureCluster(cluster, folder, tally, broker_pb2_grpc.BrokerStub(stack.enter_context(node.channel())))


class Account:
    """A service's user with the least grants, and its files. Its certificate's name has no grant."""

    def __init__(self, secure: SecureCluster, broker: Broker) -> None:
        self.secure = secure
        self.grants = [
            *Grant.of_role("producer", "topic", broker.outgoing),
            *Grant.of_role("producer", "producer_group", broker.group),
            *Grant.of_role("consumer", "topic", broker.incoming),
            *Grant.of_role("consumer", "consumer_group", broker.group),
        ]
        self._admin = broker.admin
        self._name = broker.group
        self._folder = secure.folder / broker.group
        self._folder.mkdir()
        self._key = AccessKey.generate()
        self._admin.create_user(self._name, self._key)
        self._admin.add_grants(self._name, self.grants)
        self.write_token(self._key.credential)
        self.renew_certificate("client")

    def settings(self, *, with_key: bool = True) -> dict[str, object]:
        """Return the fields of `start`."""
        tls = {
            "ca": str(self.secure.folder / "certs/ca.pem"),
            "certificate": str(self._folder / "client.pem"),
            "key": str(self._folder / "client-key.pem"),
        }
        settings = {"node": self.secure.cluster.addresses, "tls": tls, "timeout_ms": int(DEADLINE_S * 1_000)}
        if with_key:
            settings["token_file"] = str(self._folder / "access.key")
        return settings

    def rotate_key(self, expires_after: str | None = None) -> None:
        """Follow docs/security.md, with no pause between its steps."""
        old = self._key
        self._key = AccessKey.generate()
        self._admin.add_user_key(self._name, self._key, expires_after=expires_after)
        self.write_token(self._key.credential)
        self._admin.delete_user_key(self._name, old.key_id)

    def delete_key(self) -> None:
        """Give the user another key, and forget to replace the file."""
        old = self._key
        self._key = AccessKey.generate()
        self._admin.add_user_key(self._name, self._key)
        self._admin.delete_user_key(self._name, old.key_id)

    def renew_certificate(self, common_name: str, days: int = 2) -> None:
        _, certificate, key = Authority.open(self.secure.folder / "certs").issue(common_name, ["127.0.0.1"], days)
        key.replace(self._folder / "client-key.pem")
        certificate.replace(self._folder / "client.pem")

    def write_token(self, token: str) -> None:
        draft = self._folder / "access.new"
        draft.write_text(f"{token}\n", "utf-8")
        draft.replace(self._folder / "access.key")


@contextmanager
def secured(
    rig: Rig, settings: Mapping[str, object] | None = None, create: Callable[..., Cluster] = Cluster.create
) -> Iterator[Account]:
    """Move a scenario to a secure cluster of its own."""
    with secure_cluster(settings, create) as secure:
        rig.broker = Broker(secure.tally, secure.stub, rig.broker.group)
        yield Account(secure, rig.broker)
        if rig.is_serving:
            rig.stop()
