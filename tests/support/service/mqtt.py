"""A node with two MQTT fronts, and raw clients of them."""

from tallymq.proto.access_keys import digest_of, generate_key
from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.core.simple.model import Message
from tallymq.service.features.mqtt import FEATURE
from tallymq.txn.model.access import AccessKey, AuthMode, Grant
from tallymq.txn.model.keys import end_of
from tests.service.features.mqtt.raw import Raw
from tests.support.operations import admin_of


class World:
    def __init__(self, node, ports):
        self.node, self.ports, self.clients = node, ports, []
        self.core, self.admin, self.metadata = node.parts.core, admin_of(node.parts.broker), node.parts.cluster.metadata

    @property
    def store(self):
        return self.node.parts.features.loops[FEATURE]._store

    async def open(self, at=0):
        self.clients.append(await Raw.open(self.ports[at]))
        return self.clients[-1]

    async def connect(self, client_id="", at=0, **options):
        return await (await self.open(at)).connect(client_id, **options)

    async def subscriber(self, pattern, client_id="", qos=1, **options):
        client = await self.connect(client_id, **options)
        assert await client.subscribe(pattern, qos) == qos
        return client

    async def send(self, name, *payloads):
        await self.core.simple.send(SYSTEM, [Message(name.partition("/")[0], each, name) for each in payloads])

    def stored(self, prefix):
        return self.metadata.view.range(prefix, end_of(prefix), 1_000)

    async def user(self, name, *grants):
        key_id, secret = generate_key()
        await self.admin.access.create_user(SYSTEM, name, AccessKey(key_id, digest_of(secret)))
        await self.admin.access.add_grants(SYSTEM, name, [Grant(*each.split()) for each in grants])
        return key_id, secret

    async def enforce(self):
        key_id, secret = generate_key()
        await self.admin.access.set_auth_mode(SYSTEM, AuthMode.ENFORCING, "root", AccessKey(key_id, digest_of(secret)))
