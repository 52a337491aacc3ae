"""What the principals of a tenant can reach, even with grants on the whole cluster."""

import pytest

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic.topics import TopicChanges
from tallymq.service.core.access.authorizer import SYSTEM, Principal
from tallymq.service.core.admin.transactions.handlers import TransactionFilter
from tallymq.service.core.errors import Refused
from tallymq.txn.model.access import Grant
from tallymq.txn.model.types import TopicClass, TopicOptions
from tests.service.core.identity.support import Users
from tests.support.operations import admin_of
from tests.support.service.broker import prepare

pytestmark = pytest.mark.sample(1, rest="long")

OTHER = Principal("acme-2/eve")


@pytest.fixture(params=["acme/ann", "jwt:acme/ann"])
async def ann(request, instant):
    """An administrator of acme. Her neighbour acme-2 has a topic, a group and a user."""
    admin, users = admin_of(instant.node.parts.broker), Users(instant)
    for tenant in ("acme", "acme-2"):
        await admin.tenants.create_tenant(SYSTEM, tenant, {})
        await instant.create_topic(f"{tenant}/t", 1)
        await instant.admin.PutGroup(pb.PutGroupRequest(name=f"{tenant}/g"))
    for name in (request.param, OTHER.name):
        await users.grant_all(name)
    await users.enforce()
    return Principal(request.param)


async def error_of(call):
    with pytest.raises(Refused) as caught:
        await call
    return caught.value.name, caught.value.message


async def test_lists_and_errors_tell_nothing_of_another_tenant(instant, ann):
    admin = admin_of(instant.node.parts.broker)
    assert [each.name for each in await admin.topics.list_topics(ann)] == ["acme/t"]
    assert [each.name for each in await admin.tenants.list_tenants(ann)] == ["acme"]
    assert [each.name for each in await admin.access.list_users(ann)] == [ann.name]
    assert "acme-2" not in repr(await admin.groups.list_groups(ann))
    for get, existing in (
        (admin.topics.get_topic, "acme-2/t"),
        (admin.groups.get_group, "acme-2/g"),
        (admin.tenants.get_tenant, "acme-2"),
        (admin.tenants.get_user_quotas, OTHER.name),
    ):
        name, text = await error_of(get(ann, existing))
        assert name == "PERMISSION_DENIED"
        assert await error_of(get(ann, existing + "x")) == (name, text.replace(existing, existing + "x"))


async def test_another_tenants_id_is_as_unknown_as_an_unused_one(instant, ann):
    transactions, identity = admin_of(instant.node.parts.broker).transactions, (await prepare(instant, ann)).identity
    used = bytes.fromhex(f"{identity.instance:016x}{identity.sequence:08x}{0:08x}")
    for get in (transactions.get_transaction, transactions.get_message):
        await get(ann, used)
        name, text = await error_of(get(OTHER, bytes(16)))
        assert await error_of(get(OTHER, used)) == (name, text.replace(bytes(16).hex(), used.hex()))
    page = await transactions.list_transactions(OTHER, TransactionFilter())
    assert (page.transactions, page.in_doubt_total) == ([], 0)


async def test_an_administrator_manages_its_tenant_but_not_its_quotas_or_the_cluster(instant, ann):
    admin = admin_of(instant.node.parts.broker)
    await admin.access.add_grants(ann, "acme/bob", [Grant("administer", "tenant", "acme")])
    await admin.topics.create_topic(ann, "acme/bulk", 1, options=TopicOptions(topic_class=TopicClass.BULK))
    assert "acme/bob" in (await admin.tenants.get_tenant(ann, "acme")).administrators
    for call in (
        admin.tenants.update_tenant(ann, "acme", {"topics": 0}),
        admin.tenants.update_user_quotas(ann, ann.name, {"in_doubt": 0}),
        admin.tenants.create_tenant(ann, "acme-3", {}),
        admin.tenants.delete_tenant(ann, "acme"),
        admin.access.add_grants(ann, "acme/bob", [Grant("consume", "topic", "acme*")]),
        admin.access.add_grants(ann, "bob", [Grant("consume", "topic", "acme/t")]),
        admin.access.set_auth_mode(ann, 0),
        admin.nodes.get_cluster_status(ann),
        admin.topics.create_topic(ann, "plain"),
        admin.topics.create_topic(ann, "acme/first", options=TopicOptions(topic_class=TopicClass.CRITICAL)),
        admin.topics.update_topic(ann, "acme/t", TopicChanges(topic_class=TopicClass.CRITICAL)),
    ):
        assert (await error_of(call))[0] == "PERMISSION_DENIED"


async def test_a_tenant_is_deleted_only_when_a_successor_would_inherit_nothing(instant, ann):
    admin = admin_of(instant.node.parts.broker)
    await admin.access.add_grants(SYSTEM, "auditor", [Grant("describe", "topic", "acme-2/*")])
    for remnant, delete, name in (
        ("topics: 1", admin.topics.delete_topic, "acme-2/t"),
        ("consumer group acme-2/g", admin.groups.delete_group, "acme-2/g"),
        ("user acme-2/eve", admin.access.delete_user, OTHER.name),
        ("a grant of auditor", admin.access.delete_user, "auditor"),
    ):
        with pytest.raises(Refused, match=f"TENANT_NOT_EMPTY.*{remnant}"):
            await admin.tenants.delete_tenant(SYSTEM, "acme-2")
        await delete(SYSTEM, name)
    await admin.tenants.delete_tenant(SYSTEM, "acme-2")
