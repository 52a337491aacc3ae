"""A node in this process with two MQTT fronts."""

from dataclasses import replace

import pytest

from tallymq.service.config.settings import Address
from tallymq.service.features.mqtt.front.front import MqttFront
from tests.support.ports import free_port
from tests.support.service.mqtt import World
from tests.support.service.running import running


@pytest.fixture
async def world(tmp_path):
    """The second front has no catch-all topic, and takes three connections."""
    ports = free_port(), free_port()
    async with running(tmp_path, instant=True, listen_mqtt=f"127.0.0.1:{ports[0]}") as started:
        await started.create_topic("t")
        world, address = World(started.node, ports), Address("127.0.0.1", ports[1])
        features = {**started.node.settings.of_features, "listen_mqtt": address, "mqtt_catch_all": "none"}
        other = MqttFront(replace(started.node.settings, of_features=features), 3)
        await other.bind()
        await other.start(world.core)
        yield world
        for client in world.clients:
            client.close()
        await other.drain()
        await other.stop(1)
