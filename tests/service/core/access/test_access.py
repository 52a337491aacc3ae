"""Grants are enforced by the core: what they allow, what lists show, who owns transactions, and revocation."""

import asyncio
from contextlib import contextmanager
from functools import partial
from types import SimpleNamespace

import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs

from tallymq.proto import admin_pb2
from tallymq.proto.access_keys import digest_of, generate_key
from tallymq.proto.broker_logic import resets
from tallymq.proto.broker_logic.groups import GroupSettings
from tallymq.proto.broker_logic.model import Frame, HalfFrame, Handle, SessionOptions, encode_id
from tallymq.proto.broker_logic.validation import NAME_BYTES_MAX
from tallymq.proto.refusals import Error
from tallymq.service.core.access import revocation
from tallymq.service.core.access.authorizer import CLUSTER, SYSTEM, UNRESOLVED, Action, Authorizer, Principal, Resource
from tallymq.service.core.access.policy import Policy
from tallymq.service.core.admin.transactions.handlers import TransactionFilter
from tallymq.service.core.errors import Refused
from tallymq.service.core.identity.authenticator import Caller
from tallymq.service.core.messaging import Messaging
from tallymq.service.core.simple.model import Message
from tallymq.service.server.node import now_ms
from tallymq.txn.model.access import AccessKey, AuthMode, UserState
from tallymq.txn.model.commands import RaiseVersion, UpdateGroup
from tallymq.txn.model.types import MACHINE_VERSION_MIN, STATE_MACHINE_VERSION, GroupOptions
from tests.support.service.access import ANONYMOUS, ROOT, grants, new_key
from tests.support.service.bootstrapped import add, join
from tests.support.service.broker import OPTIONS, QueueSink, batches
from tests.support.service.running import SECONDS
from tests.support.waiting import until

pytestmark = pytest.mark.sample(1, rest="long")

PRODUCER = ("publish topic orders", "decide producer_group shop")
CONSUMER = ("consume topic orders", "consume consumer_group readers")


@contextmanager
def fails(name):
    with pytest.raises(Refused, match=f"^{name}:") as caught:
        yield caught


@pytest.mark.parametrize(
    ("grant", "action", "resource", "is_allowed"),
    [
        ("publish topic a", Action.PUBLISH, "topic a", True),
        ("publish topic a", Action.PUBLISH, "topic ab", False),
        ("publish topic a*", Action.PUBLISH, "topic ab", True),
        ("publish topic a*", Action.DESCRIBE, "topic ab", True),
        ("publish topic a*", Action.DESCRIBE, "topic", False),
        ("publish topic a*", Action.BROWSE, "topic a", False),
        ("consume topic *", Action.CONSUME, "consumer_group a", False),
        ("describe cluster", Action.BROWSE, "topic a", False),
        ("administer cluster", Action.CONSUME, "topic a", True),
        ("administer cluster", Action.DECIDE, "producer_group a", False),
        ("decide producer_group a", Action.FORCE_DECISION, "producer_group a", False),
        ("administer topic *", Action.MANAGE_ACCESS, "user a", False),
        ("administer tenant a", Action.ADMINISTER, "topic a/b", True),
        ("administer tenant a", Action.ADMINISTER, "topic ab/b", False),
        ("administer tenant a", Action.CHANGE_NODES, "cluster", False),
    ],
)
def test_what_a_grant_allows(grant, action, resource, is_allowed):
    policy = Policy(AuthMode.ENFORCING, {"ann": UserState(grants=grants(grant))})
    assert policy.allows("ann", action, Resource(*resource.split())) is is_allowed


async def test_a_denial_names_the_missing_grant_but_not_whether_the_topic_exists(secured):
    eve, texts = await secured.user("eve"), []
    await secured.core.simple.send(ROOT, [Message("orders", b"m")])
    for topic in ("orders", "absent"):
        with fails("PERMISSION_DENIED") as denied:
            await secured.core.simple.send(eve, [Message(topic, b"m")])
        texts.append(denied.value.detail.replace(topic, "T"))
    assert texts == ["eve lacks describe on topic T"] * 2
    with fails("UNAUTHENTICATED"):
        await secured.broker.route(ANONYMOUS)
    with fails("PERMISSION_DENIED"):
        await secured.broker.call(Messaging.group_usage, Principal(SYSTEM.name, credential="certificate"), [])


async def test_a_prepare_needs_its_producer_group_and_a_consumer_sets_only_its_own_policy(secured):
    ann = await secured.user("ann", *PRODUCER, *CONSUMER)
    with fails("PERMISSION_DENIED"):
        await secured.broker.prepare(ann, HalfFrame(batches(b"m"), "other"))
    await secured.admin.groups.put_group(ann, "readers", GroupSettings(3), "orders")
    for group, topic in (("readers", ""), ("readers", "other"), ("other", "orders")):
        with fails("PERMISSION_DENIED"):
            await secured.admin.groups.put_group(ann, group, GroupSettings(3), topic)


async def test_lists_and_lookups_show_only_what_the_caller_may_see(secured):
    admin, ann = secured.admin, await secured.user("ann", *PRODUCER, *CONSUMER)
    bob = await secured.user("bob", "publish topic *", "decide producer_group other")
    for name in ("a", "b", "z"):
        await admin.topics.create_topic(ROOT, name, 1)
    for name in ("a", "readers"):
        await admin.groups.put_group(ROOT, name)
    await secured.broker.prepare(ann, HalfFrame(batches(b"m"), "shop"))
    identity = (await secured.broker.prepare(bob, HalfFrame(batches(b"m"), "other"))).identity
    assert [each.name for each in await admin.topics.list_topics(ann, limit=1)] == ["orders"]
    assert list(await admin.groups.list_groups(ann, limit=1)) == ["readers"]
    page = await admin.transactions.list_transactions(ann, TransactionFilter())
    assert ([each.half.producer_group for each in page.transactions], page.in_doubt_total) == (["shop"], 1)
    with fails("UNKNOWN_TRANSACTION"):
        await admin.transactions.get_transaction(ann, encode_id(identity.instance, identity.sequence, 0))
    assert [(await admin.nodes.get_node(each))[1].shards for each in (ann, ROOT)] == [0, 2]
    assert await secured.access.list_users(ann) == []
    assert (await secured.access.get_auth_status(ann)).administrators == []
    assert {key.digest for each in await secured.access.list_users(ROOT) for key in each.state.keys} == {b""}


async def test_a_tenant_s_administrator_cannot_reach_beyond_its_tenant(secured):
    access, boss = secured.access, await secured.user("acme/boss", "administer tenant acme")
    await access.create_user(boss, "acme/app", new_key())
    await access.add_grants(boss, "acme/app", grants("publish topic acme/*", "describe tenant acme"))
    for grant in ("publish topic acme*", "publish topic *", "describe cluster", "administer tenant other"):
        with fails("PERMISSION_DENIED"):
            await access.add_grants(boss, "acme/app", grants("consume topic acme/a", grant))
    for call in (
        access.add_grants(boss, "outsider", grants("publish topic acme/a")),
        access.add_key(boss, "root", new_key()),
        access.set_auth_mode(boss, AuthMode.OFF),
    ):
        with fails("PERMISSION_DENIED"):
            await call
    assert [(each.name, len(each.state.grants)) for each in await access.list_users(boss)] == [
        ("acme/app", 2),
        ("acme/boss", 1),
    ]


async def test_a_group_s_administrator_cannot_find_out_which_topics_exist(secured):
    groups, boss = secured.admin.groups, await secured.user("acme/boss", "administer tenant acme")
    await groups.put_group(boss, "acme/g")
    for topic in ("orders", "absent"):
        with fails("PERMISSION_DENIED"):
            await groups.update_group(boss, UpdateGroup("acme/g", GroupOptions(topic, paused=True), ("paused",)))
        with fails("PERMISSION_DENIED"):
            await groups.put_group(boss, "acme/g", GroupSettings(3), topic)


async def test_a_group_shows_only_the_topics_that_the_caller_may_see(secured):
    admin, boss = secured.admin, await secured.user("acme/boss", "administer tenant acme")
    await admin.topics.create_topic(ROOT, "acme/t", 1)
    for topic in ("orders", "acme/t"):
        await secured.core.simple.send(ROOT, [Message(topic, b"m")])
        assert await secured.core.simple.receive(ROOT, topic, "acme/g", wait_ms=60_000)
        update = UpdateGroup("acme/g", GroupOptions(topic, max_rate=5), ("max_rate",))
        await admin.groups.update_group(ROOT, update, GroupSettings(3))
        reset = admin_pb2.ResetGroupRequest(group="acme/g", topic=topic, to=admin_pb2.RESET_TO_EARLIEST)
        await admin.replay.reset_group(ROOT, resets.request_of(reset))
    await secured.parts.monitors.group_lags.refresh()
    for caller in (ROOT, boss):
        for reply in (
            await admin.groups.get_group(caller, "acme/g"),
            await admin.groups.list_groups(caller),
            await admin.groups.put_group(caller, "acme/g"),
            await admin.groups.put_group(caller, "acme/g", GroupSettings(4), "acme/t"),
            await admin.groups.update_group(caller, UpdateGroup("acme/g", GroupOptions(""), ("paused",))),
        ):
            assert ("acme/t" in repr(reply), "orders" in repr(reply)) == (True, caller is ROOT), reply


def test_a_policy_keeps_no_name_that_is_too_long_to_be_valid():
    policy, resource = Policy(), Resource("topic", "t" * (NAME_BYTES_MAX + 1))
    assert not policy.allows("ann", Action.PUBLISH, resource)
    assert not policy.is_first_report("ann", Action.PUBLISH, resource)
    assert (policy._decisions, policy._reported) == ({}, set())


async def test_bad_users_and_grants_change_nothing(secured):
    access, before = secured.access, secured.node.state()
    for grant in ("read topic a", "publish queue a", "decide topic a", "publish cluster a", "publish topic"):
        with pytest.raises(Refused, match=r"OUT_OF_RANGE|MISSING_FIELD|TOO_LONG|ILLEGAL_NAME"):
            await access.add_grants(ROOT, "ann", grants(grant))
    for call in (
        access.add_grants(ROOT, "ann", grants("publish topic a*b")),
        access.add_grants(ROOT, "ann", grants("publish tenant a/b")),
        access.add_grants(ROOT, "ann\n", grants("publish topic a")),
        access.add_grants(ROOT, "acme/*", grants("publish topic a")),
        access.add_grants(ROOT, UNRESOLVED, grants("publish topic a")),
        access.create_user(ROOT, "jwt:ann", new_key()),
    ):
        with fails("ILLEGAL_NAME"):
            await call
    for call in (
        access.create_user(ROOT, "ann", AccessKey("system", bytes(32))),
        access.create_user(ROOT, "ann", AccessKey(new_key().id, b"short")),
        access.set_auth_mode(ROOT, AuthMode.ENFORCING, "acme/ann", new_key()),
    ):
        with fails("OUT_OF_RANGE"):
            await call
    assert secured.node.state() == before


async def test_nobody_turns_authorization_on_without_becoming_or_being_an_administrator(open_node):
    await open_node.user("root", "administer cluster")
    with fails("MISSING_FIELD"):
        await open_node.access.set_auth_mode(ANONYMOUS, AuthMode.ENFORCING)
    for authorizer in (Authorizer(operators=("ops",)), Authorizer(nodes_need_name=True)):
        with fails("NOT_AN_OPERATOR"):
            authorizer.authorize(ANONYMOUS, Action.MANAGE_ACCESS, CLUSTER)


async def test_audit_only_logs_once_and_allows_everything_but_the_management_of_access(open_node):
    await open_node.enable(AuthMode.AUDIT_ONLY)
    with capture_logs() as logs:
        for _ in range(2):
            await open_node.broker.publish(Principal("ann"), Frame(batches(b"m")))
    assert [(each["principal"], each["resource"]) for each in logs if each["event"] == "would be denied"] == [
        ("ann", "topic orders")
    ]
    with fails("UNAUTHENTICATED"):
        await open_node.access.create_user(ANONYMOUS, "eve", new_key())


async def test_a_group_takes_over_transactions_from_before_authorization(open_node):
    broker, soon = open_node.broker, {"check_after_ms": 1_000}
    called, *checked = [
        await broker.prepare(each, HalfFrame(batches(b"m"), "shop", **soon))
        for each in (ANONYMOUS, ANONYMOUS, Principal("jwt:x"))
    ]
    half = called.batches[0]
    handle = Handle(called.shard, half.index, half.batch, 0, called.identity.instance, called.identity.sequence)
    ann = await open_node.user("ann", *PRODUCER)
    with fails("FOREIGN_HANDLE"):
        await broker.decide(ann, "shop", [handle], commit=True)
    with broker.check_session(ann, SessionOptions("shop", 7)) as session:
        await open_node.enable()
        with fails("METADATA_BEHIND"):
            await session.send_checks(None)
    await broker.decide(ann, "shop", [handle], commit=True)
    with broker.check_session(ann, SessionOptions("shop", 7, checks_max=1)) as session:

        async def commit(check):
            session.answered(check.number, check.in_doubt, 0)

        answering = asyncio.create_task(session.send_checks(commit))
        async with broker.subscribe(ROOT, OPTIONS, sink := QueueSink()) as subscription, asyncio.timeout(SECONDS):
            subscription.add_credit(10, 1 << 20)
            found = 0
            while found < 1 + len(checked):
                found += (await sink.queue.get()).count
        answering.cancel()


async def test_a_poll_gets_the_checks_of_another_principal_of_its_group(secured):
    ann, bob = [await secured.user(name, *PRODUCER) for name in ("ann", "bob")]
    simple = secured.core.simple
    prepared = await simple.prepare(ann, "shop", [Message("orders", b"m")], check_after_ms=1_000)
    (check,) = await simple.poll_checks(bob, "shop", wait_ms=60_000)
    assert (check.transaction_id, check.messages[0].body) == (prepared.transaction_id, b"m")
    await simple.commit(bob, check.transaction_id)


def streams(secured, caller):
    """Return each kind of stream and long poll as a coroutine that ends with its error."""
    broker, core = secured.broker, secured.core

    async def subscription(source, credit):
        async with source.subscribe(caller, OPTIONS, QueueSink()) as opened:
            opened.add_credit(credit, 1 << 20)
            raise await opened.ended

    async def check_stream():
        async with core.simple.checks(caller, "shop") as stream:
            await stream.take()

    async def frames():
        raise await revocation.until_denied(lambda: core.forwarding.check_producer(caller))

    return [
        subscription(broker, 1),
        subscription(core.forwarding, 1),
        broker.fetch(caller, OPTIONS, wait_ms=60_000),
        core.simple.read(caller, "orders", wait_ms=60_000),
        secured.admin.topics.browse(caller, "orders", 0, wait_ms=60_000),
        check_stream(),
        subscription(core.forwarding, 0),
        core.simple.receive(caller, "orders", "readers", wait_ms=60_000),
        frames(),
    ]


@pytest.mark.parametrize("cause", ["grant", "key", "token", "suspension"])
async def test_a_revocation_ends_every_stream_and_long_poll(secured, monkeypatch, cause):
    caller, other = [await secured.user(name, *PRODUCER, *CONSUMER) for name in ("ann", "bob")]
    caller = caller._replace(credential="jwt", expires_ms=now_ms() + 3_600_000) if cause == "token" else caller
    ending, staying = ([asyncio.create_task(each) for each in streams(secured, who)] for who in (caller, other))
    # The two kinds of forwarded fetch have a watch each, and the last three are held by no node.
    await until(lambda: len(secured.parts.access.authorizer.open_calls._open) == 2 * 7)
    if cause == "grant":
        await secured.access.remove_grants(ROOT, "ann", grants(*PRODUCER, CONSUMER[0]))
    elif cause == "key":
        await secured.access.delete_key(ROOT, "ann", caller.credential)
    elif cause == "suspension":
        await secured.access.suspend_user(ROOT, "ann")
    else:
        monkeypatch.setattr("tallymq.service.core.access.authorizer.time", type("Later", (), {"time": lambda: 1e12}))
    async with asyncio.timeout(SECONDS / 2):
        errors = await asyncio.gather(*ending, return_exceptions=True)
    assert {error.name for error in errors} == {"PERMISSION_DENIED" if cause == "grant" else "UNAUTHENTICATED"}
    assert not any(task.done() for task in staying)
    for task in staying:
        task.cancel()
    await asyncio.wait(staying)


@pytest.mark.parametrize("cause", ["key", "token"])
async def test_unsent_messages_of_a_forwarded_stream_are_released_when_its_credential_ends(secured, monkeypatch, cause):
    caller, other = [await secured.user(name, *PRODUCER, *CONSUMER) for name in ("ann", "bob")]
    caller = caller._replace(credential="jwt", expires_ms=now_ms() + 3_600_000) if cause == "token" else caller
    unsent = []
    sink = SimpleNamespace(put=unsent.extend, unwritten=lambda: unsent, blocked_s=lambda: None)
    async with secured.core.forwarding.subscribe(caller, replace(OPTIONS, lease_ms=600_000), sink) as opened:
        opened.add_credit(1, 1 << 20)
        await secured.core.simple.send(other, [Message("orders", b"m")])
        await until(lambda: unsent)
        if cause == "key":
            await secured.access.delete_key(ROOT, "ann", caller.credential)
        else:
            monkeypatch.setattr(
                "tallymq.service.core.access.authorizer.time", type("Later", (), {"time": lambda: 1e12})
            )
        assert (await opened.ended).name == "UNAUTHENTICATED"
    assert len(await secured.broker.fetch(other, OPTIONS, wait_ms=30_000)) == 1


@pytest.mark.parametrize("mode", AuthMode)
@pytest.mark.parametrize("credential", ["key", "jwt", "certificate", "webhook", "mqtt:key"])
def test_a_suspended_principal_may_do_nothing_in_any_mode(mode, credential):
    authorizer, user = Authorizer(), UserState((AccessKey("key", b""),), grants("administer cluster"), suspended_ms=1)
    authorizer.policy = Policy(mode, {"ann": user})
    with pytest.raises(Refused, match="ann is suspended"):
        authorizer.authorize(Principal("ann", credential=credential), Action.DISCOVER, CLUSTER)


async def test_a_key_that_expires_ends_its_streams_and_signs_in_no_more(secured, monkeypatch):
    (key_id, secret), expires_ms = generate_key(), now_ms() + 3_600_000
    await secured.user("ann", *PRODUCER, *CONSUMER)
    await secured.access.add_key(ROOT, "ann", AccessKey(key_id, digest_of(secret), expires_ms=expires_ms))
    sign_in = partial(secured.core.authenticator.authenticate, Caller("127.0.0.1"))
    ending = [asyncio.create_task(each) for each in streams(secured, await sign_in([f"Bearer {key_id}:{secret}"]))]
    await until(lambda: len(secured.parts.access.authorizer.open_calls._open) == 7)
    for module in ("access.authorizer", "identity.verifier"):
        monkeypatch.setattr(f"tallymq.service.core.{module}.time", SimpleNamespace(time=lambda: expires_ms / 1_000 + 1))
    async with asyncio.timeout(SECONDS / 2):
        assert {error.name for error in await asyncio.gather(*ending, return_exceptions=True)} == {"UNAUTHENTICATED"}
    for given, reason in ((secret, "has expired"), ("wrong", "unknown or its secret is wrong")):
        with pytest.raises(Refused, match=reason):
            await sign_in([f"Bearer {key_id}:{given}"])


def test_a_node_serves_no_data_until_it_knows_that_its_policy_is_current():
    authorizer, topic, is_level = Authorizer(), Resource("topic", "t"), False
    authorizer.await_confirmation(lambda: is_level)
    authorizer.authorize(ANONYMOUS, Action.DESCRIBE, CLUSTER)
    for action in (Action.BROWSE, Action.PUBLISH, Action.MANAGE_ACCESS):
        with fails("NOT_LEADER"):
            authorizer.authorize(ANONYMOUS, action, topic)
    is_level = True
    authorizer.authorize(ANONYMOUS, Action.BROWSE, topic)
    # The leader reports a change that this replica lacks.
    authorizer.confirm(5)
    with fails("NOT_LEADER"):
        authorizer.authorize(ANONYMOUS, Action.DESCRIBE, CLUSTER)


@pytest.mark.parametrize("is_level", [False, True])
def test_a_lone_node_accepts_streams_and_ends_them_if_it_meets_a_peer_before_it_is_current(is_level):
    authorizer, group, errors, level = Authorizer(), Resource("producer_group", "shop"), [], []
    authorizer.await_confirmation(lambda: bool(level), is_alone=True)
    for action in (Action.BROWSE, Action.PUBLISH, Action.MANAGE_ACCESS):
        with fails("NOT_LEADER"):
            authorizer.authorize(ANONYMOUS, action, Resource("topic", "t"))
    authorizer.authorize(ANONYMOUS, Action.CONSUME, Resource("topic", "t"))
    authorize = partial(authorizer.authorize, ANONYMOUS, Action.DECIDE, group)
    with authorizer.open_calls.stream(authorize, errors.append, expires=False):
        level += [True] * is_level
        authorizer.peer_connected()
    assert [each.name for each in errors] == ([] if is_level else ["NOT_LEADER"])


async def test_a_node_is_healthy_only_once_its_policy_has_been_current(leader):
    authorizer, found = leader.node.parts.access.authorizer, []
    leader.node.parts.access.policy_keeper.stop()
    authorizer.await_confirmation(lambda: False)
    for revision in (1, 0, 1):
        authorizer.confirm(revision)
        found.append(leader.node._report()[0])
    assert found == [False, True, True]


@pytest.mark.parametrize(
    ("answers", "expected"), [([None], None), ([None, 0], 0), ([0, 7, Refused(Error.OVERLOADED)], 7)]
)
async def test_without_a_metadata_leader_a_starting_node_asks_its_peers(leader, monkeypatch, answers, expected):
    parts, peers = leader.node.parts, {f"peer-{number}": answer for number, answer in enumerate(answers)}

    async def call(peer, *_):
        if isinstance(peers[peer], Refused):
            raise peers[peer]
        return peers[peer]

    parts.access.policy_keeper.stop()
    parts.access.authorizer.await_confirmation(lambda: False)
    leader.host.connected |= {*peers}
    monkeypatch.setattr(parts.access.policy_keeper, "_rpc", SimpleNamespace(peers=peers.keys, call=call))
    await parts.access.policy_keeper._ask_peers()
    assert (await parts.access.policy_keeper.known_revision(), parts.access.authorizer.has_started()) == (
        expected,
        expected == 0,
    )


@pytest.mark.parametrize("shard", [0, 1])
async def test_a_node_cannot_join_a_cluster_whose_version_it_does_not_support(leader, shard):
    await add(leader)
    cluster = leader.node.parts.cluster
    await cluster.require(cluster.shards[shard], RaiseVersion(STATE_MACHINE_VERSION))
    with pytest.raises(Exception, match="too old for this cluster"):
        await join(leader, machine_version=MACHINE_VERSION_MIN)


async def test_only_a_node_of_the_last_release_or_a_later_one_can_join(leader):
    await add(leader)
    with pytest.raises(Exception, match="too old for this cluster"):
        await join(leader, machine_version=MACHINE_VERSION_MIN - 1)
    assert (await join(leader, machine_version=MACHINE_VERSION_MIN)).nodes


async def test_a_node_reports_that_it_is_open_in_audit_only_mode(open_node):
    nodes, found = open_node.admin.nodes, []
    for mode in (None, AuthMode.OFF, AuthMode.AUDIT_ONLY, AuthMode.ENFORCING):
        if mode is not None:
            await open_node.access.set_auth_mode(ROOT, mode, *(() if mode else ("root", new_key())))
        found.append((await nodes.get_node(ROOT))[1].is_open)
        # As if it listened beyond loopback.
        open_node.parts.admin.nodes._admits_anyone = True
    assert found == [False, False, True, False]
