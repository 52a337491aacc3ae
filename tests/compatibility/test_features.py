"""The optional features continue where a release left them, in its data directory and in its backup."""

import asyncio
import shutil
from datetime import timedelta

import pytest

from tests.compatibility import archives, batches_and_waits, departures, features, remoting, replays, turns
from tests.compatibility.cli import Cli
from tests.compatibility.comparison import recorded_part
from tests.compatibility.device import Device
from tests.compatibility.directories import PHASES
from tests.compatibility.endpoint import Endpoint
from tests.compatibility.feature_scenario import ENDPOINT_PORT, HOST, SOURCE
from tests.compatibility.http_client import Api
from tests.compatibility.releases import VERSION_0_11, cases, is_since, recording_id, recordings, run_python
from tests.support.clocks import clock_at
from tests.support.releases import LATEST_RELEASE
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.long, pytest.mark.needs_faketime]


def bodies(messages):
    return [each["json"] for each in messages]


def refusal(api, line):
    return api.send(line, {})[1]["name"]


def check_grants_and_quotas(address, keys, tenant):
    publish = f"POST topics/{tenant}/jobs/messages"
    (other,) = set(PHASES) - {tenant}
    assert refusal(Api(address, keys["deleted"]), publish) == "UNAUTHENTICATED"
    assert refusal(Api(address), publish) == "UNAUTHENTICATED"
    assert refusal(Api(address, keys["reader"]), publish) == "PERMISSION_DENIED"
    app = Api(address, keys["app"])
    assert refusal(app, f"POST topics/{other}/jobs/messages") == "PERMISSION_DENIED"
    app.call(f"PUT topics/{tenant}/fourth", {"queue_count": 1})
    assert refusal(app, f"PUT topics/{tenant}/fifth") == "QUOTA_EXCEEDED"


def check_request_ids_priorities_and_group_options(app, address, keys, tenant):
    assert Api(address, keys["app"]).call(f"POST topics/{tenant}/jobs/messages?tag=paid&request_id=r", "once")[
        "duplicate"
    ]
    reader = Api(address, keys["reader"])
    assert reader.call(f"POST topics/{tenant}/jobs/groups/{tenant}/workers/receive")["messages"] == []
    app.run(f"group resume {tenant}/workers")
    assert bodies(reader.take(f"{tenant}/jobs", f"{tenant}/workers", 2)) == ["urgent", "once"]


def check_mqtt(address, key):
    with Device(address, "phone", key) as phone:
        assert phone.is_resumed
        assert phone.receive(3) == ["missed", "retained", "will"]
        with Device(address, "newcomer", key) as newcomer:
            newcomer.subscribe("home/lamp/#")
            assert newcomer.receive(1) == ["retained"]
            newcomer.publish("home/door", "new")
        assert phone.receive(1) == ["new"]


def check_access_rules(http, mqtt, keys):
    statuses = [Api(http, keys[name]).send("GET topics/other")[0].status for name in ("suspended", "expired", "device")]
    assert statuses == [401, 401, 403]
    with Device(mqtt, "fan", keys["device"]) as fan:
        fan.publish("home/fan/speed", "1")
        with pytest.raises(AssertionError, match="Not authorized"):
            fan.publish("home/lamp/state", "forged", qos=1)


def check_remoting(administrator, port, key, name):
    assert administrator.run(f"group show {name}")["dead_letters_kept_ms"] == 86_400_000
    administrator.run(f"dead-letter redrive {name} {name} --yes")
    retries = asyncio.run(remoting.finish_work(port, key, name, 4))
    assert retries == {b"unread": 0, b"retried": 1, b"dead": 0, b"in doubt": 0}


def check_webhooks(endpoint, tenant):
    """The endpoint verifies each signature, and commits the transaction that it is asked about."""
    wait_for("two events", lambda: len(endpoint.events(f"/{tenant}/messages")) >= 2)
    assert sorted(event["data"] for event in endpoint.events(f"/{tenant}/messages")) == ["in doubt", "pending"]


def check_mirror(api, source, topic):
    assert bodies(api.take(topic, "readers", 2)) == ["done", "pending"]
    source.run(f'message publish {topic} "new"')
    (message,) = api.take(topic, "readers", 1)
    assert (message["json"], message["origin"]) == ("new", "source")


def check_that_every_feature_continues(archive, tmp_path, *, from_backup):
    # MQTT sessions, request ids and audit records would not last for years.
    clock = clock_at(archives.RECORDED_AT + timedelta(hours=1))
    source = features.create_source(tmp_path, clock)
    cluster, notes = archives.unpack(archive, tmp_path)
    (node,) = cluster.nodes
    (mqtt, remoting_port), http = features.turn_on_features(node, clock), f"{node.host}:{node.metrics_port}"
    administrator = Cli(node.client_address, notes["administrator"])
    administrator.run("backup verify", tmp_path / "backup")
    if from_backup:
        shutil.rmtree(node.data)
        restore = ("restore", tmp_path / "backup", "--config", node.folder / "node.toml")
        run_python(node.environment, "-m", "tallymq.service", *restore)

    with Endpoint(HOST, ENDPOINT_PORT) as endpoint, source, cluster:
        for each in (node, *source.nodes):
            each.start()
        node.wait_ready()
        assert bool(administrator.run("webhook resume")) == from_backup
        for tenant in PHASES:
            keys, output = notes[tenant]["keys"], notes[tenant]["output"]
            assert recorded_part({line: administrator.run(line) for line in output}, output) == output
            check_grants_and_quotas(http, keys, tenant)
            check_request_ids_priorities_and_group_options(Cli(node.client_address, keys["app"]), http, keys, tenant)
            check_mqtt(mqtt, keys["app"])
            check_webhooks(endpoint, tenant)
            check_mirror(Api(http, notes["administrator"]), Cli(SOURCE, notes["source administrator"]), tenant)
            if "remoting" in keys:  # Recorded since 0.2.0.
                check_access_rules(http, mqtt, keys)
                check_remoting(administrator, remoting_port, keys["remoting"], f"{tenant}-remoting")
            if "waits" in notes[tenant]:  # Recorded since 0.7.0.
                waits = notes[tenant]["waits"]
                batches_and_waits.check_work(administrator, f"{tenant}-waits", waits, is_restored=from_backup)
            if "turns" in notes[tenant]:  # Recorded since 0.8.0.
                is_refunded = is_since(archive, VERSION_0_11)
                turns.check_work(administrator, f"{tenant}-turns", notes[tenant]["turns"], is_refunded=is_refunded)
            if "departures" in notes[tenant]:  # Recorded since 0.9.0.
                departures.check_work(administrator, f"{tenant}-left", notes[tenant]["departures"])
            if "replays" in notes[tenant]:  # Recorded since 0.11.0.
                replays.check_work(administrator, f"{tenant}-replays", notes[tenant]["replays"])
        # A new backup shares files with the recorded one.
        administrator.run("backup create", tmp_path / "backup")
        administrator.run("backup verify --all", tmp_path / "backup")


@pytest.mark.parametrize("archive", cases("features.tar.xz", in_ci=LATEST_RELEASE))
def test_an_hour_later_every_feature_continues(archive, tmp_path):
    check_that_every_feature_continues(archive, tmp_path, from_backup=False)


@pytest.mark.soak
@pytest.mark.parametrize("archive", recordings("features.tar.xz"), ids=recording_id)
def test_after_restoring_the_backup_every_feature_continues(archive, tmp_path):
    check_that_every_feature_continues(archive, tmp_path, from_backup=True)
