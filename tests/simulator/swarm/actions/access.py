"""Users, tenants and quotas, and the webhooks that users own."""

import hashlib

from tallymq.proto import admin_pb2 as pb
from tallymq.service.core.access.authorizer import SYSTEM, Principal
from tallymq.service.core.admin.access.users import AccessAdmin
from tallymq.service.features.webhooks.assignment import Assigner
from tallymq.service.features.webhooks.model import DISABLED, Status
from tallymq.service.features.webhooks.operations import OPERATIONS
from tallymq.txn.metadata import webhook
from tallymq.txn.model import commands as c
from tallymq.txn.model.access import AccessKey
from tallymq.txn.model.draft import reading
from tests.simulator.swarm.actions.client import ADMINISTRATOR, TENANT, Client, action

USERS = ("ann", "acme/bob")
WEBHOOKS = ("hook", "acme/hook")
URL = "https://webhook.invalid/"
"""Nothing is sent there: a front sends webhooks, and the nodes have none."""


def _key(name: str, number: int) -> dict[str, str]:
    letters = "".join(filter(str.isalpha, name.upper())) + "AB"[number]
    return {"key_id": f"TMQ{letters:2<16}", "secret_sha256": hashlib.sha256(letters.encode()).hexdigest()}


def caller(client: Client) -> Principal:
    """Choose who owns something. A user may be unknown, suspended or without the grant."""
    is_user = "users" in client.world.shape.features and client.maybe()
    return Principal(client.chance.choice(USERS), credential="certificate") if is_user else SYSTEM


@action("users", 1.5, c.CreateUser, c.ChangeGrants, c.RecordAudit)
async def create_user(client: Client) -> None:
    name = client.chance.choice(USERS)
    await client.admin("CreateUser", name=name, **_key(name, 0))
    grant = {"permission": "administer", "kind": "cluster"}
    if name.startswith(TENANT):
        grant |= {"kind": "tenant", "pattern": TENANT}
    await client.admin("AddGrants" if client.maybe(0.8) else "RemoveGrants", name=name, grants=[grant])


@action("users", 1, c.AddKey, c.DeleteKey, c.SuspendUser, c.DeleteUser)
async def change_user(client: Client) -> None:
    name = client.chance.choice(USERS)
    changes = {
        "AddUserKey": _key(name, 1) | {"expires_time_ms": client.chance.choice((0, client.world.now_ms + 3_000))},
        "DeleteUserKey": {"key_id": _key(name, client.chance.randrange(2))["key_id"]},
        "SuspendUser": {},
        "ResumeUser": {},
        "DeleteUser": {},
    }
    for method in client.chance.sample([*changes], 3):
        await client.admin(method, name=name, **changes[method])


@action("users", 0.4, c.SetAuthMode, c.RecoverAdministrator)
async def set_auth_mode(client: Client) -> None:
    mode = client.chance.choice((pb.AUTH_MODE_AUDIT_ONLY, pb.AUTH_MODE_ENFORCING))
    await client.admin("SetAuthMode", mode=mode, administrator=ADMINISTRATOR, **_key(ADMINISTRATOR, 0))
    key = AccessKey(_key(ADMINISTRATOR, 1)["key_id"], bytes(32))
    await client.forwarding.call(AccessAdmin.recover_administrator, SYSTEM, ADMINISTRATOR, key)


@action("tenants", 1, c.PutQuotas, c.CountUsage)
async def set_quotas(client: Client) -> None:
    quotas = {"stored_bytes": client.chance.choice((0, 1_000, 5_000)), "in_doubt": client.chance.choice((0, 0, 10))}
    await client.admin("UpdateTenant", name=TENANT, quotas=quotas)


@action("tenants", 0.6, c.PutDefaultQuotas, c.DeleteTenant)
async def change_tenants(client: Client) -> None:
    if client.world.now_us < client.world.shape.first_tenant_us:
        return
    changes = {
        "UpdateDefaultQuotas": {"kind": client.chance.choice(("tenant", "user")), "quotas": {"connections": 5}},
        "UpdateUserQuotas": {"name": USERS[1], "quotas": {"groups": client.chance.randrange(3)}},
        "CreateTenant": {"name": "other"},
        "DeleteTenant": {"name": client.chance.choice((TENANT, "other"))},
    }
    method = client.chance.choice([*changes])
    await client.admin(method, **changes[method])


@action("webhooks", 2.5, c.CreateWebhook, c.UpdateWebhook, c.DeleteWebhook, c.DisableWebhook)
async def change_webhook(client: Client) -> None:
    name, view = client.chance.choice(WEBHOOKS), client.parts.cluster.metadata.view
    known, step = webhook.find(reading(view), name), client.chance.randrange(3)
    if known is None:
        await client.admin("CreateWebhook", caller(client), name=name, topic=client.topic(), url=URL, secret="A" * 32)
    elif step == 0:
        await client.admin("UpdateWebhook", caller(client), name=name, url=URL, secret="B" * 32)
    elif step == 1:
        gone = {name: Status(revision=known.revision, state=DISABLED)}
        await client.forwarding.call.using(OPERATIONS)(Assigner.heartbeat, "worker", (), gone)
    else:
        await client.admin("DeleteWebhook", name=name)
