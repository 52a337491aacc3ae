"""An operator's tasks from code, on a cluster of three nodes. The last test stops one."""

from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from examples.python import operate
from tallymq import AsyncTally, Tally, Unavailable, exceptions
from tallymq.admin import AccessKey, Grant, new_webhook_secret
from tallymq.proto import admin_pb2
from tallymq.raftlog.storage.data_directory import FORMAT_VERSION
from tallymq.txn.model.types import STATE_MACHINE_VERSION
from tests.support.nodes import Cluster
from tests.support.ports import free_port
from tests.support.waiting import wait_for

pytestmark = pytest.mark.long
SMALL = {"free_bytes_min": 0, "ballast_bytes": 0, "segment_bytes": 4 << 20, "shards": 2}
NODES = ["node-1", "node-2", "node-3"]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("cluster")
    (folder / "secrets").write_text("k" * 32)
    settings = {"secrets_key": folder / "secrets", "peer_ca_key": folder / "certs" / "ca-key.pem"}
    with Cluster.create(folder, 3, SMALL | settings | {"webhook_targets": "127.0.0.1"}) as made:
        made.start()
        yield made


@pytest.fixture
def tally(cluster):
    with Tally(cluster.url, timeout_s=60) as client:
        yield client


def test_the_example_runs(cluster, tmp_path, capsys):
    operate.main(cluster.url, str(tmp_path))
    assert capsys.readouterr().out.splitlines()[::2] == ["signed in as billing", "backups: 1"]


def test_users_keys_and_grants(tally, cluster):
    admin, first, second, root = tally.admin, AccessKey.generate(), AccessKey.generate(), AccessKey.generate()
    assert admin.create_user("ann", first) == admin.create_user("ann", first)
    admin.add_user_key("ann", second, signing=True)
    assert [key.key_id for key in admin.delete_user_key("ann", first.credential).keys] == [second.key_id]
    wanted = Grant("consume", "topic", "orders")
    assert admin.add_grants("ann", Grant.of_role("consumer", "topic", "orders")).grants == (wanted,)
    assert admin.check_permission(wanted, name="ann")
    assert admin.remove_grants("ann", [wanted]) == admin.describe_user("ann") in admin.list_users()
    assert not admin.check_permission(wanted, name="ann")
    admin.delete_user("ann")
    admin.set_auth_mode("audit_only", administrator="root", key=root)
    with Tally(cluster.url, credential=root.credential) as own:
        status = own.admin.auth_status()
        own.admin.set_auth_mode("off")
    assert (status.mode, status.principal, status.credential) == ("audit_only", "root", root.key_id)
    (record,) = wait_for("the record", lambda: admin.list_audit_records(action="delete_user", since="1h ago"))
    assert (record.resource, record.denied) == ("ann", False)


async def test_tenants_and_quotas(cluster):
    async with AsyncTally(cluster.url, timeout_s=60) as tally:
        admin = tally.admin
        await admin.create_tenant("acme", topics=2, messages_per_second=10)
        quotas = (await admin.update_tenant("acme", topics=0, in_doubt=5)).quotas
        assert (quotas.topics, quotas.messages_per_second, quotas.in_doubt) == (0, 10, 5)
        assert [each.name for each in await admin.list_tenants()] == ["acme"]
        await admin.update_user_quotas("acme/bob", connections=3)
        assert (await admin.describe_user_quotas("acme/bob")).quotas.connections == 3
        assert [each.name for each in (await admin.describe_tenant("acme")).users] == ["acme/bob"]
        await admin.update_user_quotas("acme/bob", connections=0)
        await admin.delete_tenant("acme")
        with pytest.raises(exceptions.UnknownTenant):
            await admin.describe_tenant("acme")


def test_webhooks(tally):
    admin, url = tally.admin, f"http://127.0.0.1:{free_port()}/events"
    admin.create_topic("empty", queues=1)
    admin.create_webhook("hooks", url, topic="empty", secret=new_webhook_secret(), request_timeout="2s")
    changed = admin.update_webhook("hooks", concurrency=4, secret=new_webhook_secret(), overlap="1h")
    assert (changed.concurrency, changed.timeout, changed.url) == (4, timedelta(seconds=2), url)
    assert admin.describe_webhook("hooks").overlap_end_time > datetime.now(UTC)
    admin.delete_webhook("hooks")
    assert admin.list_webhooks() == []


def test_mirrors(tally, cluster, tmp_path):
    tally.admin.create_topic("orders", queues=1)
    for body in "abc":
        tally.publish("orders", body)
    source = tally.admin.describe_mirror_source("orders")
    backlog = tally.admin.measure_mirror_backlog("orders", 0)
    assert (backlog.topic, backlog.lag_messages) == (source, 2)
    with Cluster.create(tmp_path, 1, SMALL | {"cluster": "tokyo"}) as site, Tally(site.url, timeout_s=60) as tokyo:
        site.start()
        assert tokyo.admin.create_mirror("m", servers=cluster.nodes[0].client_address, topics="orders").tls is False
        wait_for("the copies", lambda: tokyo.admin.describe_mirror("m").topics[0].copied == 3)
        assert [each.source for each in tokyo.admin.list_mirrors()] == [source.site]
        tokyo.admin.delete_mirror("m")
        assert tokyo.admin.list_mirrors() == []


async def test_backups(cluster, tmp_path):
    async with AsyncTally(cluster.url, timeout_s=60) as tally:
        admin = tally.admin
        first, second = await admin.create_backup(tmp_path), await admin.create_backup(tmp_path, bytes_per_s=0)
        assert (first.written_bytes, first.backup.shards) == (first.backup.size_bytes, 2)
        assert await admin.list_backups(tmp_path) == [first.backup, second.backup]
        assert (await admin.prune_backups(tmp_path, keep=1)).deleted == (first.backup.id,)
        assert await admin.verify_backup(tmp_path) == second.backup
        next((tmp_path / "chunks").iterdir()).write_bytes(b"damaged")
        with pytest.raises(exceptions.BackupDamaged):
            await admin.verify_backup(tmp_path)


def test_reports_of_the_nodes(tally):
    admin = tally.admin
    assert [node.node for node in admin.cluster_status().nodes] == [node.name for node in admin.list_nodes()] == NODES
    assert admin.describe_node("node-2").report.connected_nodes == ("node-1", "node-3")
    assert [(each.status.shard, [*each.voters]) for each in admin.list_shards()] == [(0, NODES), (1, NODES)]
    assert admin.describe_replica(1, "node-3").status.applied_index > 0
    assert [*admin.node_flows()] == NODES
    assert wait_for("a sample", lambda: admin.node_histories(limit=1)["node-1"])[0].interval > timedelta(0)
    assert len(admin.call(admin_pb2.ListNodesRequest(), admin_pb2.ListNodesReply).nodes) == 3
    with pytest.raises(exceptions.UnknownNode):
        admin.describe_node("node-9")


def test_leadership_and_shards(tally):
    admin = tally.admin
    assert admin.transfer_shard(1, "node-2").leader == "node-2"
    admin.drain_node("node-2")
    assert "node-2" not in {each.node for each in admin.list_shards() if each.leads}
    admin.undrain_node("node-2")
    assert [admin.resize_cluster(shard_count=count, dry_run=True).shard_count for count in (3, None)] == [3, 2]
    assert admin.remove_node("node-3", dry_run=True).steps[-1].kind == "take_away"
    assert admin.replace_node("node-3", "node-4", dry_run=True).token is None


def test_a_node_is_admitted_and_its_operation_cancelled(tally):
    admin = tally.admin
    change = admin.add_node("node-4", token_lifetime="10m")
    assert (change.operation.waits_for, change.token in repr(change)) == ("node-4", False)
    assert change.join_command.startswith("tallymqd --join 127.0.0.1:")
    request = x509.CertificateSigningRequestBuilder().subject_name(x509.Name.from_rfc4514_string("CN=node-4"))
    signed = request.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256())
    admission = admin.redeem_join_token(
        change.token,
        certificate_request=signed.public_bytes(serialization.Encoding.PEM).decode(),
        client_address=f"127.0.0.1:{free_port()}",
        peer_address=f"127.0.0.1:{free_port()}",
        version=admin.cluster_status().version,
        format_versions=(FORMAT_VERSION, FORMAT_VERSION),
        machine_version=STATE_MACHINE_VERSION,
    )
    assert (admission.node, admission.authority) == ("node-4", admin.get_authority())
    number = admin.cancel_operation(change.operation.operation).operation.operation
    ended = admin.wait_for_operation(number)
    assert (ended.stage, admin.list_operations(limit=1)) == ("cancelled", [admin.describe_operation(number)])


def test_health_names_a_dead_node_even_if_it_was_the_only_address(cluster):
    url = f"tally://{cluster.nodes[0].client_address}"
    with Tally(url, timeout_s=60) as tally:
        tally.admin.cluster_status()
        wait_for("health", lambda: tally.admin.cluster_health().healthy)
        cluster.nodes[0].kill()
        health = tally.admin.cluster_health()
    assert (health.healthy, health.nodes_answering, health.checks["nodes"]) == (False, 2, "problem")
    assert health.findings[0].subject == "node-1"
    with Tally(url) as stranger, pytest.raises(Unavailable, match="connection refused"):
        stranger.admin.cluster_health()
