"""What a server of MQTT clients asks of the metadata shard's leader. It never polls, so in time it counts as dead."""

from msgspec import msgpack

from tallymq.service.core.access.authorizer import SYSTEM, Principal
from tallymq.service.features.mqtt.model import Publication
from tallymq.service.features.mqtt.operations import OPERATIONS
from tallymq.service.features.mqtt.store import MqttStore, Will
from tallymq.txn.model import commands as c
from tests.simulator.swarm.actions.client import Client, action
from tests.simulator.swarm.ledger import WILL

DEVICE = Principal("acme/bob", credential="certificate")


@action("mqtt", 1.5, c.OpenMqttSession, c.SaveMqttSession, c.CloseMqttSession, c.DropMqttServer, c.SweepMqtt)
async def connect(client: Client) -> None:
    chance, call, will = client.chance, client.forwarding.call.using(OPERATIONS), None
    if client.maybe():
        sent = client.ledger.add(client.topic(), WILL, client.world.now_us)
        will = Will(sent.topic, msgpack.encode(Publication(sent.key, sent.body, {})), chance.choice((0, 1_000)))
    holder, expiry_ms = (chance.randint(1, 2), chance.getrandbits(32)), chance.choice((0, 1_000, 60_000))
    principal = chance.choice((DEVICE, SYSTEM))
    await call(MqttStore.open_session, principal, chance.choice("xy"), *holder, client.maybe(), expiry_ms, will)
    await client.pause(1)
    await call(MqttStore.save_session, c.SaveMqttSession(*holder, 1, bytes(chance.randrange(100))))
    if client.maybe(0.8):
        await client.pause(1)
        await call(MqttStore.close_session, c.CloseMqttSession(*holder, expiry_ms, client.maybe(), b""))


@action("mqtt", 0.7, c.RetainMqttMessage)
async def retain(client: Client) -> None:
    message, expiry_ms = bytes(client.chance.choice((0, 10, 300))), client.chance.choice((0, 2_000))
    command = c.RetainMqttMessage(client.topic(), client.chance.choice("xy"), message, expiry_ms)
    await client.forwarding.call.using(OPERATIONS)(MqttStore.confirm_retained, SYSTEM, command, 0)


@action("mqtt", 0.4, c.DeleteMqttSession)
async def delete_session(client: Client) -> None:
    if sessions := (await client.admin("ListMqttSessions")).sessions:
        await client.admin("DeleteMqttSession", session_id=client.chance.choice(sessions).session_id)
