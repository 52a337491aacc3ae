"""Tenants on a cluster of three nodes, operated through the command line."""

from datetime import timedelta

import pytest

from tallymq import Tally, exceptions
from tallymq.cli.exits import Exit
from tests.support.nodes import Cluster
from tests.support.waiting import wait_for

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster.create(tmp_path_factory.mktemp("tenants"), 3, {"balance_interval_ms": 500}) as made:
        made.start()
        made.wait_balanced()
        yield made


@pytest.fixture
def cli(bare_cli, cluster):
    return lambda line: bare_cli("--server", cluster.addresses, "--timeout", "60s", "-o", "json", *line.split())


def test_a_tenants_life(cli, bare_cli, cluster):
    created = cli("tenant create acme/ --max-rate 5,000/s --max-byte-rate 10MB/s --max-topics 1").data
    assert (created["name"], created["messages_per_second"], created["bytes_per_second"]) == ("acme", 5_000, 10**7)
    assert "already exists with other quotas" in cli("tenant create acme --max-topics 9").err
    assert cli("tenant update acme --max-rate off").data == {**created, "messages_per_second": None}
    assert cli("user quota acme/bob --max-in-doubt 7").data["quotas"]["in_doubt"] == 7
    assert [each["name"] for each in cli("tenant show acme").data["users"]] == ["acme/bob"]
    assert cli("topic create acme/a").code == Exit.OK
    assert "1 of 1" in bare_cli("--server", cluster.addresses, "tenant", "usage", "acme").out
    for line, error in (
        ("topic create acme/b", "QUOTA_EXCEEDED"),
        ("tenant delete acme --yes", "TENANT_NOT_EMPTY"),
        ("tenant create a/b", "ILLEGAL_NAME"),
        ("tenant update nobody --max-topics 1", "UNKNOWN_TENANT"),
        ("user quota nobody/bob --max-rate 1", "UNKNOWN_TENANT"),
        ("user quota bob --max-stored 1GB", "OUT_OF_RANGE"),
        ("tenant update acme --max-topics 100001", "OUT_OF_RANGE"),
    ):
        assert cli(line).error["name"] == error, line
    assert [cli(f"tenant update acme {words}").code for words in ("", "--max-topics -1")] == [Exit.USAGE] * 2
    assert [cli(f"{words} --yes").code for words in ("topic delete acme/a", "tenant delete acme")] == [Exit.OK] * 2
    assert cli("user quota acme/bob").data["quotas"]["in_doubt"] is None
    assert cli("tenant show acme").code == Exit.NOT_FOUND


def test_storage_is_summed_over_the_nodes_and_the_quota_outlives_a_leader(cli, cluster):
    cli("tenant create big --max-stored 100kB")
    cli("topic create big/t --queues 12")

    def usage():
        return cli("tenant usage big").data[0]["usage"]

    def is_refused():
        try:
            tally.publish("big/t", b"", timeout_s=1.5)
        except exceptions.TallyError as error:
            return isinstance(error, exceptions.QuotaExceeded) or None
        return None

    with Tally(cluster.url, timeout_s=60) as tally:
        for number in range(40):
            tally.publish("big/t", b"x" * 1_000, key=str(number))
        tally.publish("big/t", b"x" * 70_000)
        wait_for("the usage of all nodes", lambda: usage()["stored_bytes"] > 100_000 or None)
        wait_for("a rejection", is_refused)
        cluster.node(cluster.wait_leaders()[0]).kill()
        cluster.wait_leaders()
        wait_for("the usage at the new leader", lambda: usage()["stored_bytes"] > 100_000 or None)
        wait_for("a rejection", is_refused)
        cli("tenant update big --max-stored off")
        tally.publish("big/t", b"x")


def test_defaults_expiry_suspension_and_grants_on_mqtt_topics(cli, cluster):
    for kind in ("tenant", "user"):
        assert cli(f"{kind} defaults --max-connections 7").data == cli(f"{kind} defaults").data
    key = cli("user create fleet --expires-after 90d").data["access_key"]
    assert cli("tenant create bolt").data["connections"] == cli("user quota fleet").data["quotas"]["connections"] == 7
    assert cli("user add-key fleet --expires-after 0s").code == Exit.USAGE

    cli("acl grant fleet --role producer --mqtt-topic devices/${client_id}/#")
    for name, code in (("${client_id}/state", 0), ("7/state", Exit.NOT_ALLOWED)):
        assert cli(f"auth can-i publish --as fleet --mqtt-topic devices/{name}").code == code
    with Tally(cluster.url, credential=key) as fleet:
        (stored,) = fleet.admin.describe_user("fleet").keys
        assert round((stored.expires_time - stored.created_time) / timedelta(days=1)) == 90
        assert cli("user suspend fleet").data["suspended_time"] == cli("user list").data[0]["suspended_time"]
        with pytest.raises(exceptions.Unauthenticated, match="fleet is suspended"):
            fleet.admin.resume_user("fleet")
        assert cli("user resume fleet").data["suspended_time"] is None
        assert fleet.admin.auth_status().principal == "fleet"
    for line in ("user delete fleet --yes", "tenant delete bolt --yes"):
        assert cli(line).code == 0
    for kind in ("tenant", "user"):
        assert cli(f"{kind} defaults --max-connections off").data["connections"] is None
