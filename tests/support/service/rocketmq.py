"""Half messages, decisions and users for the tests of both RocketMQ protocols."""

from tallymq.proto.access_keys import digest_of, generate_key
from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.features.remoting.front.codes import Code
from tallymq.txn.model.access import AccessKey, Grant
from tests.service.features.remoting.raw import naming

HALF = {"TRAN_MSG": "true", "PGROUP": "shop", "CHECK_IMMUNITY_TIME_IN_SECONDS": "1"}
COMMIT = 8
ROLLBACK = 12
PUBLISH = Grant("publish", "topic", "orders")
CONSUME = (Grant("consume", "topic", "orders"), Grant("consume", "consumer_group", "readers"))


async def decide(client, sent, decision):
    return await client.call(Code.END_TRANSACTION, **naming(sent), commitOrRollback=decision)


async def new_user(admin, name, *grants, signing=True):
    key_id, secret = generate_key()
    await admin.access.create_user(SYSTEM, name, AccessKey(key_id, digest_of(secret)), secret if signing else "")
    if grants:
        await admin.access.add_grants(SYSTEM, name, grants)
    return f"{key_id}:{secret}"
