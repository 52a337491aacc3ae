"""A node in this process that enforces grants, and its audit log."""

from tallymq.proto.access_keys import digest_of, generate_key
from tallymq.service.core.access.authorizer import Principal
from tallymq.txn.metadata import audit
from tallymq.txn.model.access import AccessKey, AuthMode, Grant
from tests.support.operations import admin_of
from tests.support.waiting import until

ANONYMOUS = Principal()
ROOT = Principal("root")


def grants(*texts):
    return tuple(Grant(*text.split()) for text in texts)


def new_key():
    key_id, secret = generate_key()
    return AccessKey(key_id, digest_of(secret))


class Secured:
    def __init__(self, node):
        self.node, self.parts = node, node.node.parts
        self.broker, self.core = self.parts.broker, self.parts.core
        self.admin, self.access = admin_of(self.broker), admin_of(self.broker).access

    async def enable(self, mode=AuthMode.ENFORCING):
        await self.access.set_auth_mode(ANONYMOUS, mode, "root", new_key())

    async def user(self, name, *texts):
        await self.access.create_user(ROOT, name, key := new_key())
        if texts:
            await self.access.add_grants(ROOT, name, grants(*texts))
        return Principal(name, credential=key.id)


def stored(node):
    return audit.page(node.host.shards[0].view, b"", 0, 10_000)[::-1]


async def flushed(node):
    recorder = node.node.parts.access.audit
    recorder.denials.flush()
    await until(lambda: not recorder.outbox.queued)
    return stored(node)
