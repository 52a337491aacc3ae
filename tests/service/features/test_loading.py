"""A node imports a feature when it first needs it, and never needs a restart for that."""

import asyncio
import errno
import json
import subprocess
import sys
from pathlib import Path

import aiohttp
import pytest

from tallymq.proto import admin_pb2 as pb
from tallymq.proto import broker_pb2, messaging_pb2
from tallymq.service.core.lifecycle import deadline, time_left_s
from tallymq.service.features import FEATURES
from tallymq.service.features.interface import Feature
from tallymq.txn.model.commands import OpenMqttSession, PutMirror
from tallymq.txn.model.mirror import Mirror
from tallymq.txn.mqtt import layout
from tests.support.service.running import SECONDS, batch, bodies, running
from tests.support.waiting import until

PACKAGE = "tallymq.service.features."
DECLARATIONS = {"interface", "backups", "mirrors", "mirrors.metrics", "mqtt", "remoting", "webhooks"}


async def publish(node, text):
    await node.messaging.Publish(messaging_pb2.PublishRequest(batches=[batch("t", bodies(text))]), timeout=SECONDS)


async def save_imports(data):
    """Save the names of the features' modules after ordinary use, and again after a call about webhooks."""

    def imported():
        return [name.removeprefix(PACKAGE) for name in sys.modules if name.startswith(PACKAGE)]

    async with running(data, instant=True) as node, aiohttp.ClientSession(node.node.api_url) as http:
        await node.create_topic("t", 1)
        await publish(node, "a")
        for path in ("/metrics", "/health", "/openapi.json", "/v1/topics", "/"):
            (await http.get(path)).raise_for_status()
        plain = imported()
        await node.admin.ListWebhooks(pb.ListWebhooksRequest(), timeout=SECONDS)
        (data / "imports.json").write_text(json.dumps([plain, imported()]))


@pytest.mark.long
def test_a_node_imports_only_the_declarations_until_a_feature_is_called(tmp_path):
    command = [sys.executable, "-m", "tests.service.features.test_loading", tmp_path]
    subprocess.run(command, env={"PYTHONPATH": str(Path(__file__).parents[3])}, check=True, timeout=SECONDS)
    plain, later = map(set, json.loads((tmp_path / "imports.json").read_text()))
    assert plain == DECLARATIONS
    assert {name.partition(".")[0] for name in later - plain} == {"webhooks"}
    assert "webhooks.front" not in later


def test_the_registry_names_every_package_with_the_subjects_of_its_operations():
    folder = Path(sys.modules[PACKAGE[:-1]].__path__[0])
    packages = {PACKAGE + each.parent.name for each in folder.glob("*/__init__.py")}
    assert {each.package for each in FEATURES} == packages
    for feature in FEATURES:
        rows = feature.load("operations").OPERATIONS.by_handler.values()
        assert {each.name.rpartition(".")[0] for each in rows} == set(feature.subjects)


@pytest.mark.long
async def test_a_mirror_that_another_node_created_runs_at_once_and_after_a_restart(tmp_path):
    async def read(node, count):
        request = broker_pb2.BroadcastRequest(topic="t", start_at_earliest=True, max_messages=9, wait_ms=100)
        async with asyncio.timeout(SECONDS):
            while len(found := (await node.simple.Read(request)).messages) < count:  # noqa: ASYNC110 - seen from outside
                await asyncio.sleep(0.01)
        return [each.body for each in found]

    async with running(tmp_path / "source", instant=True, cluster="paris") as source:
        await source.create_topic("t", 1)
        await publish(source, "a")
        async with running(tmp_path, instant=False) as target:
            await target.create_topic("t", 1)
            # All that a follower sees of the call is its Raft entry.
            await target.host.shards[0].propose(PutMirror(Mirror("m", "paris", (str(source.node.address),), ("t",))))
            assert await read(target, 1) == [b"a"]
        await publish(source, "b")
        async with running(tmp_path, instant=False) as target:
            assert await read(target, 2) == [b"a", b"b"]


async def test_a_new_leader_ends_the_mqtt_sessions_of_a_dead_server_without_any_call(tmp_path, monkeypatch):
    monkeypatch.setattr(PACKAGE + "mqtt.keeper.SILENT_S_MAX", -1)
    async with running(tmp_path, instant=True) as node:
        metadata, server = node.host.shards[0], layout.key(layout.SERVERS, 7)
        await metadata.propose(OpenMqttSession(b"s" * 32, "", 7, 1, True, 0, b"", 0))
        assert metadata.view.get(server) is not None
        assert not node.node.parts.features.loops
        node.node.events.leadership(0, True)
        await until(lambda: metadata.view.get(server) is None)


async def test_a_new_leader_takes_over_its_duties_even_if_a_feature_cannot_be_imported(tmp_path, monkeypatch):
    def fail(_feature, _module):
        raise OSError(errno.EMFILE, "Too many open files")

    async with running(tmp_path, instant=True) as node:
        parts, led = node.node.parts, []
        await node.host.shards[0].propose(OpenMqttSession(b"s" * 32, "", 7, 1, True, 0, b"", 0))
        with monkeypatch.context() as patch:
            patch.setattr(Feature, "load", fail)
            patch.setattr(parts.data.checks, "began_to_lead", led.append)
            with pytest.raises(OSError, match="open files"):
                node.node.events.leadership(0, True)
        assert led == [0]
        node.node.events.leadership(0, True)
        assert [each.package for each in parts.features.loops] == [PACKAGE + "mqtt"]


async def test_loops_do_not_inherit_the_deadline_of_the_call_that_loads_them(tmp_path, monkeypatch):
    seen = []
    monkeypatch.setattr(PACKAGE + "mqtt.keeper.MqttKeeper.start", lambda _: seen.append(time_left_s()))
    async with running(tmp_path, instant=True) as node:
        with deadline(1):
            node.node.parts.features.load("mqtt")
    assert seen == [None]


if __name__ == "__main__":
    asyncio.run(save_imports(Path(sys.argv[1])))
