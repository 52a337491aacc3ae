"""Bad frames, limits, signatures, grants, tenants, quotas and TLS."""

import asyncio
import ssl
import struct
import time
from types import SimpleNamespace

import pytest

from tallymq.proto.access_keys import digest_of, generate_key
from tallymq.service.auth.certificates import self_signed
from tallymq.service.config.settings import SettingsError
from tallymq.service.controllers import quotas as exchange
from tallymq.service.core.access import authorizer
from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.core.clients.registry import ConnectionFilter
from tallymq.service.core.identity import verifier
from tallymq.service.features.remoting.front import connection
from tallymq.service.features.remoting.front.codes import Code, Reply
from tallymq.service.features.remoting.front.frames import BINARY, GO, JSON, encode
from tallymq.service.features.remoting.front.signatures import signed_content
from tallymq.txn.model.access import AccessKey, Grant
from tests.service.core.identity.support import Users
from tests.service.features.remoting.raw import Raw, stored_in
from tests.support.operations import admin_of
from tests.support.service.rocketmq import COMMIT, CONSUME, HALF, PUBLISH, decide, new_user
from tests.support.service.running import SECONDS, running
from tests.support.waiting import until

LARGE = bytes(range(256)) * 1_000


async def closed(client):
    async with asyncio.timeout(SECONDS):
        await client.reading


def with_header(encoding, header):
    return struct.pack(">II", 4 + len(header), encoding << 24 | len(header)) + header


async def test_a_bad_frame_closes_only_its_connection_and_an_unknown_request_none(client, connect):
    for wrong in (
        b"GET / HTTP/1.1\r\n\r\n",
        struct.pack(">II", 3, 0),
        struct.pack(">II", 5 << 20, 10),
        struct.pack(">II", 1 << 20, 1 << 19),
        with_header(JSON, b'{"code":"105"}'),
        with_header(JSON, b'{"code":105,"opaque":4294967296}'),
        with_header(JSON, b'{"x":' + b"[" * 50_000),
        with_header(BINARY, encode(BINARY, 105, 0, 0, {"topic": "orders"})[8:-1]),
    ):
        (other := await connect()).writer.write(wrong)
        await closed(other)
    for code in (370, 400, 200_050, Code.CHECK_TRANSACTION):
        reply = await client.call(code)
        assert (reply.code, "not supported" in reply.remark) == (Reply.NOT_SUPPORTED, True)
    await client.fill(b"still served")


@pytest.mark.long
async def test_no_request_with_missing_or_extreme_fields_is_an_internal_error(client):
    fields = {"topic": "orders", "b": "orders", "originTopic": "orders", "consumerGroup": "g", "group": "g"}
    numbers = ["queueId", "queueOffset", "maxMsgNums", "commitOffset", "timestamp", "offset", "delayLevel", "sysFlag"]
    numbers += ["maxReconsumeTimes", "maxMsgBytes", "commitOrRollback", "e", "f", "g", "h"]
    await client.beat("g")
    for code in Code:
        replies = [await client.call(code), await client.call(code, b'{"clientID": 1}', **fields)]
        for value in (-1, (1 << 63) - 1, 1 << 64, "²"):
            changed = [dict.fromkeys(numbers, 0) | {name: value} for name in numbers]
            replies += await asyncio.gather(*(client.call(code, **fields, **each) for each in changed))
        assert [each.remark for each in replies if "INTERNAL_ERROR" in each.remark] == [], code


async def test_a_connection_that_is_silent_or_stuck_within_a_frame_is_closed(node, connect, monkeypatch):
    monkeypatch.setattr(connection, "SWEEP_S", 0.05)
    silent, stuck = await connect(), await connect()
    stuck.writer.write(stuck.frame(Code.ROUTE, topic="orders") + stuck.frame(Code.SEND, LARGE)[:-1])
    await closed(silent)
    await closed(stuck)
    await until(lambda: not node.node.parts.core.pools.request_bytes.used)


@pytest.mark.parametrize("settings", [{"remoting_connections_max": "2"}])
async def test_at_the_limit_a_new_connection_replaces_only_one_that_has_sent_nothing(connect):
    first, silent = await connect(), await connect()
    await first.fill(b"a")
    await (third := await connect()).fill(b"a")
    await closed(silent)
    await closed(await connect())
    assert [(await each.send()).code for each in (first, third)] == [Reply.OK] * 2


async def test_a_client_that_reads_nothing_gets_few_messages_buffered(node, client):
    await client.fill(bytes(1 << 20))
    client.writer.transport.pause_reading()
    pulls = [asyncio.create_task(client.pull(where="")) for _ in range(40)]
    delivered = node.node.parts.core.metrics.records_delivered
    await until(lambda: delivered._value.get() >= 40)
    client.writer.transport.resume_reading()
    codes = [each.code for each in await asyncio.gather(*pulls)]
    assert set(codes) == {Reply.OK, Reply.NOTHING_NEW}
    assert codes.count(Reply.OK) < 20


async def test_an_operator_sees_and_closes_a_connection_and_its_pulls_end(node, client):
    parts = node.node.parts
    await client.beat()
    await client.ok(Code.HEARTBEAT, {"clientID": client.id, "unknown": "x" * 20_000})
    assert parts.core.pools.request_bytes.used > 20_000
    pull = asyncio.create_task(client.pull(0, 20_000, where=""))
    await until(lambda: parts.data.consumers.count("readers"))
    assert await parts.core.clients.close(ConnectionFilter(protocol="remoting", client_id=client.id)) == 1
    with pytest.raises(EOFError):
        await pull
    await until(lambda: not any(each.used for each in parts.core.pools.by_name.values()))


async def test_a_server_that_stops_does_not_wait_for_pulls(tmp_path, port):
    async with running(tmp_path, instant=True, listen_rocketmq_remoting=f"127.0.0.1:{port}") as node:
        client = await Raw.open(port)
        pull = asyncio.create_task(client.pull(0, 20_000, topic="%RETRY%readers"))
        await until(lambda: node.node.parts.core.pools.request_bytes.used)
    with pytest.raises(EOFError):
        await pull
    client.close()
    assert node.node.parts.core.draining.idle.is_set()


async def test_an_address_that_cannot_be_dialled_is_not_advertised(tmp_path):
    addresses = {"listen_rocketmq_remoting": "127.0.0.1:0", "advertise_rocketmq_remoting": "0.0.0.0:9876"}
    with pytest.raises(SettingsError, match="no client can dial"):
        async with running(tmp_path, instant=True, **addresses):
            pass


async def test_every_request_needs_its_own_valid_signature(node, admin, connect):
    key, unsigning = await new_user(admin, "shop", PUBLISH), await new_user(admin, "old", PUBLISH, signing=False)
    foreign = await connect("RocketMQ:12345678")
    await foreign.fill(b"ignored key")
    await Users(node).enforce()
    client = await connect(key)
    await client.fill(b"ascii", b"\xff\x00")
    tampered = await client.ask(lambda opaque: client.frame(Code.SEND, b"body", opaque, 0, b="orders")[:-1] + b"!")
    assert (tampered.code, (await foreign.send()).code) == (Reply.DENIED, Reply.DENIED)
    for client.key in ("", key + "0", unsigning):
        assert (await client.send()).code == Reply.DENIED
    client.key = key
    await admin.access.delete_key(SYSTEM, "shop", key.partition(":")[0])
    assert (await client.send()).code == Reply.DENIED


def test_go_does_not_sign_the_security_token():
    fields = {"b": "2", "SecurityToken": "T", "Signature": "S", "AccessKey": "1"}
    assert [signed_content(fields, b"!", each) for each in ("JAVA", GO)] == [b"1T2!", b"12!"]


async def test_a_large_first_request_is_read_from_a_small_pool_and_only_if_it_names_a_key(node, admin, connect):
    key, pools = await new_user(admin, "shop", PUBLISH), node.node.parts.core.pools
    await Users(node).enforce()
    await (known := await connect(key)).fill(LARGE)
    unverified = pools.by_name["remoting_unverified"]
    await until(lambda: not unverified.used)
    unverified.limit = len(LARGE)
    slow = await connect(key)
    slow.writer.write(slow.frame(Code.SEND, LARGE, b="orders")[:-1])
    await until(lambda: unverified.used)
    for client, code in ((await connect(), Reply.DENIED), (await connect(key), Reply.BUSY)):
        reply = await client.ask(lambda opaque, client=client: client.frame(Code.SEND, LARGE, opaque, 0)[:-1])
        assert (reply.code, pools.request_bytes.used) == (code, 0)
    await known.fill(LARGE)
    slow.close()
    await until(lambda: not unverified.used)


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("is_suspended", [True, False])
async def test_a_suspended_user_or_an_expired_key_is_refused_on_its_open_connection(
    node, admin, connect, monkeypatch, is_suspended
):
    key_id, secret = generate_key()
    expires_s = time.time() + 3_600
    key = AccessKey(key_id, digest_of(secret), expires_ms=int(expires_s * 1_000))
    await admin.access.create_user(SYSTEM, "shop", key, secret)
    await admin.access.add_grants(SYSTEM, "shop", (PUBLISH, *CONSUME, Grant("decide", "producer_group", "shop")))
    await Users(node).enforce()
    client = await connect(f"{key_id}:{secret}")
    await client.fill(b"a")
    await client.beat()
    (message,), half = await client.read(), await client.send(**HALF)
    waiting = asyncio.create_task(client.pull(1, 20_000))
    await until(lambda: node.node.parts.data.consumers.count("readers"))
    if is_suspended:
        await admin.access.suspend_user(SYSTEM, "shop")
    else:
        for module in (authorizer, verifier):
            monkeypatch.setattr(module, "time", SimpleNamespace(time=lambda: expires_s + 1))
    for denied in (
        client.call(Code.ROUTE, topic="orders"),
        client.send(),
        decide(client, half, COMMIT),
        client.pull(),
        client.on_queue(Code.COMMIT_OFFSET, commitOffset=1),
        client.send_back(message),
    ):
        assert (await denied).code == Reply.DENIED
    if is_suspended:
        assert (await waiting).code == Reply.DENIED
    waiting.cancel()


async def test_the_quotas_on_groups_and_stored_bytes_apply_but_let_consumers_finish(admin, client, monkeypatch):
    monkeypatch.setattr(exchange, "INTERVAL_MS", 10)
    await admin.tenants.create_tenant(SYSTEM, "acme", {"groups": 1, "stored_bytes": 1_000})
    await admin.topics.create_topic(SYSTEM, "acme/orders", 1)
    place = {"group": "acme%readers", "topic": "acme%orders"}
    async with asyncio.timeout(SECONDS):
        while (full := await client.send(bytes(2_000), topic="acme%orders")).code == Reply.OK:
            pass
    half = await client.send(topic="acme%orders", **HALF | {"PGROUP": "acme%shop"})
    await client.beat(**place)
    message, *_ = await client.read(**place)
    assert (await client.send_back(message, group="acme%readers")).code == Reply.OK
    assert await client.commit(1, **place) == Reply.OK
    place["group"] = "acme%second"
    await client.beat(**place)
    for reply in (full, half, await client.pull(**place), await client.send_back(message, group="acme%second")):
        assert (reply.code, "QUOTA_EXCEEDED" in reply.remark) == (Reply.BUSY, True)


async def test_every_request_needs_its_grants(node, admin, connect):
    users = (("shop", PUBLISH, Grant("decide", "producer_group", "shop")), ("mailer", *CONSUME), ("plain", PUBLISH))
    keys = [await new_user(admin, *each) for each in users]
    await Users(node).enforce()
    producer, consumer, plain = [await connect(each) for each in keys]
    half = await producer.send(**HALF)
    assert "plain lacks decide on producer group shop)" in (await plain.send(**HALF)).remark
    assert [(await decide(each, half, COMMIT)).code for each in (plain, producer)] == [Reply.DENIED, Reply.OK]
    for client in (consumer, plain):
        await client.beat()
    (message,) = await consumer.read()
    locks = {
        "consumerGroup": "readers",
        "clientId": "a",
        "mqSet": [{"topic": "orders", "brokerName": "", "queueId": 0}],
    }
    for denied in (
        consumer.send(),
        consumer.call(Code.ROUTE, topic="accounts"),
        consumer.pull(group="others", where=""),
        plain.pull(),
        plain.on_queue(Code.STORED_OFFSET),
        plain.on_queue(Code.END_OFFSET),
        plain.on_queue(Code.COMMIT_OFFSET, commitOffset=1),
        plain.send_back(message),
        plain.send(topic="%RETRY%readers", RETRY_TOPIC="orders", **message.properties),
        plain.call(Code.LOCK, locks),
    ):
        assert (await denied).code == Reply.DENIED
    assert [await plain.members(), await consumer.members()] == [None, [consumer.id]]


async def test_a_namespace_is_a_tenant_with_its_quotas(node, admin, connect):
    await admin.tenants.create_tenant(SYSTEM, "acme", {"connections": 1})
    await admin.topics.create_topic(SYSTEM, "acme/orders", 1)
    key = await new_user(admin, "acme/shop", *(Grant(each, "tenant", "acme") for each in ("publish", "consume")))
    await Users(node).enforce()
    client, second = await connect(key), await connect(key)
    await client.fill(b"prefix", topic="acme%orders")
    await client.ok(Code.SEND, b"field", b="orders", ns="acme")
    found = stored_in((await client.pull(group="acme%readers", topic="acme%orders", where="")).body)
    assert [(each.topic, each.body) for each in found] == [("acme%orders", b"prefix"), ("acme%orders", b"field")]
    assert (await client.send_back(found[0]._replace(topic="orders"), group="acme%readers")).code == Reply.OK
    assert (await client.send()).code == Reply.DENIED
    beyond = await second.send(topic="acme%orders")
    assert (beyond.code, "QUOTA_EXCEEDED" in beyond.remark) == (Reply.BUSY, True)


async def test_where_certificates_are_required_a_caller_needs_one_or_a_signature(tmp_path, port):
    key, certificate = self_signed("node-1")
    files = {"server_key": key, "server_certificate": certificate, "client_ca": certificate, "secrets_key": b"k" * 32}
    for name, content in files.items():
        (tmp_path / name).write_bytes(content)
    settings = {name: str(tmp_path / name) for name in files} | {"client_certificate_required": "true"}
    bare, certified = [ssl.create_default_context(cadata=certificate.decode()) for _ in range(2)]
    certified.load_cert_chain(tmp_path / "server_certificate", tmp_path / "server_key")
    async with running(tmp_path, instant=True, listen_rocketmq_remoting=f"127.0.0.1:{port}", **settings) as node:
        signing, codes = await new_user(admin_of(node.node.parts.broker), "shop"), []
        for context, credential in ((bare, ""), (bare, signing), (certified, "")):
            client = await Raw.open(port, credential, ssl=context, server_hostname="node-1")
            codes.append((await client.call(Code.ROUTE, topic="TBW102")).code)
            client.close()
    assert codes == [Reply.DENIED, Reply.OK, Reply.OK]


@pytest.mark.parametrize("settings", [{"rocketmq_create_topics": "true"}])
async def test_creating_topics_and_the_requests_of_mqadmin_need_grants_and_obey_quotas(node, admin, connect):
    await admin.tenants.create_tenant(SYSTEM, "acme", {"topics": 1})
    publish, administer = (Grant(each, "tenant", "acme") for each in ("publish", "administer"))
    keys = [await new_user(admin, "acme/shop", publish), await new_user(admin, "acme/owner", publish, administer)]
    await Users(node).enforce()
    shop, owner = [await connect(each) for each in keys]
    assert (await shop.send(topic="acme%first")).code == Reply.DENIED
    await owner.fill(b"a", topic="acme%first")
    assert "QUOTA" in (await owner.send(topic="acme%second")).remark
    fields = {"topic": "acme%first", "group": "acme%g", "consumerGroup": "g", "key": "k", "offset": 0, "timestamp": 1}
    changes = (Code.UPDATE_TOPIC, Code.DELETE_TOPIC, Code.RESET_OFFSETS)
    for code in (*changes, Code.FIND_MESSAGES, Code.MESSAGE_AT_OFFSET, Code.PROGRESS, Code.CONSUMERS):
        assert (await shop.call(code, readQueueNums=8, writeQueueNums=8, **fields)).code == Reply.DENIED, code
    assert (await shop.ok(Code.TOPICS)).body == b'{"topicList":["acme%first"]}'
    assert (await owner.pull(topic="%DLQ%readers", group="acme%g", where="")).code == Reply.DENIED
