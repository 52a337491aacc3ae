"""Until authorization is on, other hosts get only the status, and a key from there only its grants."""

from dataclasses import replace

import pytest

from tallymq._shared.cluster.health import examine
from tallymq._shared.cluster.survey import Answer, Survey
from tallymq.admin.cluster import health_of
from tallymq.proto import admin_pb2
from tallymq.proto.access_keys import digest_of, generate_key
from tallymq.service.config.loading import load
from tallymq.service.core.access.authorizer import CLUSTER, Action, Authorizer, Principal, Resource, build_authorizer
from tallymq.service.core.access.policy import Policy
from tallymq.service.core.admin.cluster.nodes import StalledGroup, Warnings
from tallymq.service.core.errors import Refused
from tallymq.service.core.identity.authenticator import Caller, certified_principal
from tallymq.service.core.simple.model import Message
from tallymq.service.fronts.admin.handlers import Admin
from tallymq.service.gateway.standing import RemoteStanding
from tallymq.txn.model.access import AccessKey, AuthMode, UserState
from tests.support.service.access import ANONYMOUS, Secured, grants
from tests.support.service.running import running
from tests.support.waiting import until

ELSEWHERE = Caller("192.0.2.1", is_tls=True)
STRANGER = certified_principal(ELSEWHERE)
ORDERS = Resource("topic", "orders")
TLS = {"server_certificate": __file__, "server_key": __file__}


@pytest.mark.parametrize("action", [each for each in Action if each is not Action.JOIN])
def test_an_anonymous_caller_on_another_host_is_told_how_to_get_a_key(action):
    with pytest.raises(Refused, match=r"^UNAUTHENTICATED") as refused:
        Authorizer().authorize(STRANGER, action, CLUSTER)
    assert "tallymq auth recover" in refused.value.row.hint


@pytest.mark.parametrize(
    ("source", "is_allowed"),
    [
        *((local, True) for local in ("127.0.0.1", "::1", "::ffff:127.0.0.1")),
        *((other, False) for other in ("127.0.0.6", "::ffff:127.0.0.6", "::6", "::ffff:192.0.2.1", "")),
    ],
)
def test_only_the_first_loopback_address_is_this_machine(source, is_allowed):
    assert Authorizer().allows(certified_principal(Caller(source)), Action.PUBLISH, ORDERS) is is_allowed


@pytest.mark.parametrize(
    ("options", "mode", "is_allowed"),
    [
        (TLS, AuthMode.OFF, False),
        (TLS, AuthMode.AUDIT_ONLY, True),
        ({"insecure": "true"}, AuthMode.OFF, True),
        ({"insecure": "true"}, AuthMode.ENFORCING, False),
        (TLS | {"client_ca": __file__, "client_certificate_required": "true"}, AuthMode.OFF, True),
    ],
)
def test_only_an_operator_opens_the_cluster(options, mode, is_allowed):
    authorizer = build_authorizer(load(None, {}, {"listen": "0.0.0.0:7070", **options}), lambda *_: False)
    authorizer.policy = Policy(mode)
    assert authorizer.allows(STRANGER, Action.PUBLISH, ORDERS) is is_allowed


@pytest.mark.parametrize(
    ("name", "credential", "is_allowed"),
    [("viewer", "jwt", False), ("shop", "jwt", True), ("root", "jwt", True), ("device", "certificate", True)],
)
def test_on_another_host_only_administrators_and_certificates_need_no_grant(name, credential, is_allowed):
    held = {"viewer": "describe cluster", "shop": "decide producer_group shop", "root": "administer cluster"}
    authorizer = Authorizer()
    authorizer.policy = Policy(users={user: UserState(grants=grants(text)) for user, text in held.items()})
    principal = Principal(name, is_public=True, credential=credential)
    assert authorizer.allows(principal, Action.DECIDE, Resource("producer_group", "shop")) is is_allowed


async def test_a_key_from_another_host_is_held_to_its_grants_before_they_are_enforced(tmp_path):
    async with running(tmp_path, instant=True) as node:
        served = Secured(node)
        await node.create_topic("orders")
        key_id, secret = generate_key()
        await served.access.create_user(ANONYMOUS, "shop", AccessKey(key_id, digest_of(secret)))
        shop = await served.core.authenticator.authenticate(ELSEWHERE, [f"Bearer {key_id}:{secret}"])
        with pytest.raises(Refused, match=r"^PERMISSION_DENIED"):
            await served.core.simple.send(shop, [Message("orders", b"m")])
        await served.access.add_grants(ANONYMOUS, "shop", grants("publish topic orders"))
        await served.core.simple.send(shop, [Message("orders", b"m")])


async def test_another_host_gets_the_status_until_grants_are_enforced(tmp_path):
    async with running(tmp_path, instant=True) as node:
        served = Secured(node)
        _, report = await served.admin.nodes.get_node(STRANGER)
        assert report.shards == len(await served.admin.nodes.list_shards(STRANGER))
        for hidden in (served.admin.topics.list_topics, served.admin.monitoring.get_flows, served.broker.route):
            with pytest.raises(Refused, match=r"^UNAUTHENTICATED"):
                await hidden(STRANGER)
        await served.enable()
        with pytest.raises(Refused, match=r"^UNAUTHENTICATED"):
            await served.admin.nodes.list_shards(STRANGER)


@pytest.mark.parametrize("is_gateway", [False, True], ids=["node", "gateway"])
async def test_the_fronts_turn_away_another_host_until_the_cluster_is_opened(instant, is_gateway):
    served = Secured(instant)
    remote = RemoteStanding(served.access.get_auth_status, served.core.forwarding.route)
    standing = remote if is_gateway else served.core.standing
    await until(lambda: standing.turns_away(STRANGER))
    with pytest.raises(Refused, match=r"^UNAUTHENTICATED"):
        await standing.admit(STRANGER)
    await served.enable(AuthMode.AUDIT_ONLY)
    await standing.admit(STRANGER)
    assert not standing.turns_away(STRANGER)
    remote.close()


async def test_a_local_clients_lookup_does_not_tell_another_host_that_a_topic_exists(instant):
    await instant.create_topic("orders")
    forwarding = Secured(instant).core.forwarding
    await forwarding.topic(ANONYMOUS, "orders")
    with pytest.raises(Refused, match=r"^UNAUTHENTICATED"):
        await forwarding.topic(STRANGER, "orders")


@pytest.mark.parametrize(("caller", "sees_all"), [(ANONYMOUS, True), (STRANGER, False)], ids=["local", "another host"])
async def test_the_status_names_no_group_and_health_says_what_it_has_not_seen(instant, monkeypatch, caller, sees_all):
    core = instant.node.parts.core
    nodes = instant.node.parts.admin.nodes
    warnings = Warnings(idle_consumers=[StalledGroup("billing", 1)])
    monkeypatch.setattr(nodes, "_sources", replace(nodes._sources, warnings=lambda: warnings))
    reply = await Admin(core, core.forwarding.call).get_node(admin_pb2.GetNodeRequest(counts_dead_letters=True), caller)
    assert ("billing" in str(reply)) is sees_all
    assert reply.report.HasField("dead_letters") is sees_all
    assert reply.report.HasField("disk")

    survey = Survey("bank", [Answer("node-1", "", report=reply.report)], [], {})
    health = health_of(survey, examine(survey, {}, reply.report.time_ms), 0)
    assert health.checks["certificates"] == ("ok" if sees_all else "notice")
    assert any("Only the nodes' status" in each.message for each in health.findings) is not sees_all
