"""No caller can guess the ids of another, and a user or tenant inherits nothing from an earlier one of its name."""

from functools import partial

import pytest

from tallymq.proto.broker_logic.model import Frame
from tallymq.service.core.access.authorizer import Action, Principal, Resource
from tallymq.service.core.admin.access.audit import AuditFilter
from tallymq.service.core.errors import Refused
from tallymq.service.core.simple.model import Message
from tallymq.service.server.node import now_ms
from tallymq.txn.model.commands import CreateWebhook, DeleteMirror, PutMirror
from tallymq.txn.model.mirror import Mirror
from tallymq.txn.model.types import Identity
from tallymq.txn.model.webhook import NO_SECRET, Webhook
from tests.support.service import running
from tests.support.service.access import ROOT, flushed, grants
from tests.support.service.broker import batches
from tests.support.waiting import until


async def test_a_caller_cannot_claim_the_identities_that_others_will_get(secured):
    ann, bob = [await secured.user(name, "publish topic orders") for name in ("ann", "bob")]
    for broker in (secured.broker, secured.core.forwarding):
        seen = (await broker.publish(ann, Frame(batches(b"own")))).identity
        await broker.publish(ann, Frame(batches(b"claim"), identity=Identity(seen.instance, seen.sequence + 1, 0)))
        assert (await broker.publish(bob, Frame(batches(b"order")))).identity.instance != seen.instance


async def test_a_call_that_a_deletion_ends_is_audited_under_its_own_action(secured):
    ann, ended = await secured.user("ann", "publish topic orders"), []
    authorizer = secured.parts.access.authorizer
    authorize = partial(authorizer.authorize, ann, Action.PUBLISH, Resource("topic", "orders"))
    with authorizer.open_calls.stream(authorize, ended.append, expires=False):
        await secured.access.delete_user(ROOT, "ann")
        await until(lambda: ended)
    assert [each.action for each in await flushed(secured.node) if each.denied] == ["publish"]


@pytest.mark.parametrize("name", ["ann", "jwt:ann"])
async def test_the_request_ids_of_a_deleted_user_suppress_no_message_of_its_successor(secured, name):
    simple, message, ids = secured.core.simple, Message("orders", b"m"), []
    for _ in range(2):
        if name == "ann":
            caller = await secured.user(name)
        else:
            caller = Principal(name, credential="jwt")
        await secured.access.add_grants(ROOT, name, grants("publish topic orders"))
        for _ in range(2):
            ids += (await simple.send(caller, [message], request_id="1")).message_ids
            ids.append(await simple.send_one(caller, message, request_id="2"))
            # Losing every grant does not make it another user.
            await secured.access.remove_grants(ROOT, name, grants("publish topic orders"))
            await secured.access.add_grants(ROOT, name, grants("publish topic orders"))
        await secured.access.delete_user(ROOT, name)
    assert [ids.index(each) for each in ids] == [0, 1, 0, 1, 4, 5, 4, 5]


async def test_a_tenant_does_not_read_the_audit_records_of_its_predecessor(secured, monkeypatch):
    # A coarse clock gives successive calls the same time, as a fast machine does.
    monkeypatch.setattr(running, "now_ms", lambda: (now_ms() // 100 + 1) * 100)
    admin, found = secured.admin, []
    for name in ("acme/first", "acme/second"):
        await admin.tenants.create_tenant(ROOT, "acme", {})
        caller = await secured.user(name, "administer tenant acme")
        await flushed(secured.node)
        for reader in (caller, ROOT):
            page = await admin.audit.list_audit_records(reader, AuditFilter(action="create_user", tenant="acme"))
            found.append([each.resource for each in page.records])
        await secured.access.delete_user(ROOT, name)
        await admin.tenants.delete_tenant(ROOT, "acme")
    assert found[2:] == [["acme/second"], ["acme/second", "acme/first"]]


async def test_a_tenant_is_not_deleted_while_a_mirror_or_a_webhook_would_reach_its_successors_topics(secured):
    cluster, tenants = secured.parts.cluster, secured.admin.tenants
    await tenants.create_tenant(ROOT, "acme", {})
    await cluster.require(cluster.metadata, PutMirror(Mirror("m", "paris", ("127.0.0.1:1",), ("acme/t",))))
    with pytest.raises(Refused, match="mirror m"):
        await tenants.delete_tenant(ROOT, "acme")
    await cluster.require(cluster.metadata, DeleteMirror("m"))
    await cluster.require(cluster.metadata, CreateWebhook(Webhook("feed", "acme/t", "url", "root", 1, 1, 0, NO_SECRET)))
    with pytest.raises(Refused, match="webhook feed"):
        await tenants.delete_tenant(ROOT, "acme")
