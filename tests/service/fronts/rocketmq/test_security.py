"""Signatures, permissions, quotas and the TLS listener."""

import ssl
import time
from asyncio import to_thread
from datetime import UTC, datetime, timedelta

import grpc
import pytest

from tallymq.proto import admin_pb2
from tallymq.proto import rocketmq_pb2 as pb
from tallymq.proto.access_keys import generate_key
from tallymq.service.auth.certificates import self_signed
from tallymq.service.config.loading import load
from tallymq.service.config.settings import SettingsError
from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.core.errors import Refused
from tallymq.service.core.identity.secrets import Secrets, open_secrets
from tests.service.core.identity.support import Users
from tests.service.fronts.rocketmq.support import ENDPOINTS, Client, half, handle_of, message, named, next_check, signed
from tests.support.operations import admin_of
from tests.support.ports import free_port
from tests.support.service.rocketmq import CONSUME, PUBLISH, new_user
from tests.support.service.running import SECONDS, error_info, running


async def test_only_a_recent_signature_with_the_secret_of_a_signing_key_is_accepted(node, admin):
    async def code(metadata):
        return (await Client(node.channel, metadata=metadata).route()).status.code

    key, unsigning = await new_user(admin, "shop", PUBLISH), await new_user(admin, "old", PUBLISH, signing=False)
    foreign = signed("RocketMQ:12345678")
    assert await code(foreign) == pb.OK
    await Users(node).enforce()
    now = datetime.now(UTC)
    for right in (
        signed(key, now + timedelta(hours=14)),
        signed(key, form="%Y-%m-%dT%H:%M:%S.123456789+08:00"),
        signed(key, scope="//Rocketmq"),
    ):
        assert await code(right) == pb.OK
    for wrong in (
        {},
        foreign,
        signed(key + "0"),
        signed(unsigning),
        signed(key.partition(":")[0] + ":" + "\0" * 32),
        signed(unsigning.partition(":")[0] + ":" + "\0" * 32),
        signed(":".join(generate_key())),
        signed(key, now - timedelta(hours=16)),
        signed(key, form="yesterday"),
        signed(key) | {"x-mq-date-time": (now + timedelta(hours=1)).strftime("%Y%m%dT%H%M%SZ")},
        signed(key) | {"authorization": f"MQv2-HMAC-SHA1 Credential={key.partition(':')[0]}"},
    ):
        assert await code(wrong) == pb.UNAUTHORIZED
    assert key.partition(":")[2] not in str(node.state())
    await admin.access.delete_key(SYSTEM, "shop", key.partition(":")[0])
    assert await code(signed(key)) == pb.UNAUTHORIZED


async def test_a_signature_opens_no_other_api(node, admin):
    key = await new_user(admin, "shop", PUBLISH)
    await Users(node).enforce()
    header, text = signed(key).values()
    for value in (header, f"Bearer signed {key.partition(':')[0]} {header[-40:]} {text}"):
        with pytest.raises(grpc.aio.AioRpcError) as raised:
            await node.admin.ListTopics(admin_pb2.ListTopicsRequest(), metadata=[("authorization", value)])
        assert error_info(raised.value).reason == "UNAUTHENTICATED"


async def test_every_method_needs_its_grant(node, admin):
    keys = [await new_user(admin, *each) for each in (("shop", PUBLISH), ("mailer", *CONSUME), ("nobody",))]
    await Users(node).enforce()
    producer, consumer, nobody = [Client(node.channel, metadata=signed(each)) for each in keys]
    checks = await producer.producer("orders")
    entry = await producer.store(half(check_after_ms=1_000))
    delayed = await producer.store(message(delivery_timestamp={"seconds": int(time.time()) + 3_600}))
    assert (await next_check(checks)).message.system_properties.message_id == entry.message_id
    assert await consumer.end(entry.transaction_id, pb.ROLLBACK) == pb.FORBIDDEN
    assert await producer.end(entry.transaction_id, pb.COMMIT) == pb.OK
    handle = handle_of((await consumer.receive())[0])
    assert [await each.forward(handle) for each in (producer, consumer)] == [pb.FORBIDDEN, pb.OK]
    dead = handle_of((await consumer.receive("%DLQ%readers"))[0])
    assignment = pb.QueryAssignmentRequest(topic=named("orders"), group=named("readers"), endpoints=ENDPOINTS)
    for denied in (
        nobody.route(),
        nobody.route("missing"),
        nobody.call("QueryAssignment", assignment),
        consumer.send(message()),
        consumer.send(half()),
        consumer.call(
            "RecallMessage", pb.RecallMessageRequest(topic=named("orders"), recall_handle=delayed.recall_handle)
        ),
        producer.ack(handle),
        producer.change(handle, 5_000),
        producer.ack(dead, topic="%DLQ%readers"),
    ):
        assert (await denied).status.code == pb.FORBIDDEN
    for topic in ("orders", "%DLQ%readers"):
        assert await producer.poll(topic) == (pb.FORBIDDEN, [])


async def test_a_client_without_a_credential_cannot_hold_a_telemetry_stream(node, client):
    await Users(node).enforce()
    # The node ends the stream before it reads, and gRPC fails a write that comes too late.
    stream = client.open_telemetry()
    assert (await stream.read()).status.code == pb.UNAUTHORIZED
    assert await stream.read() is grpc.aio.EOF


async def test_dead_letters_of_a_topic_that_the_reader_may_not_consume_are_left_out(node, admin, client):
    await client.store(message("accounts", message_group="lilei"))
    await client.forward(handle_of((await client.receive("accounts"))[0]), "accounts")
    reader = Client(node.channel, metadata=signed(await new_user(admin, "mailer", *CONSUME)))
    await Users(node).enforce()
    assert await reader.poll("%DLQ%readers") == (pb.MESSAGE_NOT_FOUND, [])


async def test_a_connection_beyond_the_quota_may_decide_but_not_send(node, admin):
    metadata = signed(await new_user(admin, "shop", PUBLISH))
    request = admin_pb2.UpdateUserQuotasRequest(name="shop", quotas={"connections": 1})
    await node.admin.UpdateUserQuotas(request, timeout=SECONDS)
    first = Client(node.channel, "first", metadata)
    stream = await first.producer()
    entry = await first.store(half())
    async with grpc.aio.insecure_channel(str(node.node.address), [("grpc.use_local_subchannel_pool", 1)]) as channel:
        second = Client(channel, "second", metadata)
        assert (await second.send(message())).status.code == pb.TOO_MANY_REQUESTS
        assert await second.end(entry.transaction_id, pb.COMMIT) == pb.OK
    stream.cancel()


def test_a_secret_opens_only_with_one_of_the_keys_and_for_its_own_access_key():
    old, new = b"o" * 32, b"n" * 32
    sealed = Secrets([old]).seal("A", "secret")
    assert Secrets([new, old]).unseal("A", sealed) == b"secret"
    assert [Secrets([new]).unseal("A", sealed), Secrets([old]).unseal("B", sealed)] == [None, None]
    with pytest.raises(Refused, match="secrets_key"):
        Secrets().seal("A", "secret")


@pytest.mark.parametrize(
    ("name", "content", "error"),
    [("missing", None, "no file"), ("data/key", "k" * 32, "in the data directory"), ("key", "short\n", "at least 32")],
)
def test_an_unusable_key_file_is_a_settings_error(tmp_path, name, content, error):
    (tmp_path / "data").mkdir()
    if content:
        (tmp_path / name).write_text(content)
    with pytest.raises(SettingsError, match=error):
        open_secrets(load(None, {}, {"data": str(tmp_path / "data"), "secrets_key": str(tmp_path / name)}))


def test_the_tls_port_needs_a_certificate_or_insecure_beyond_loopback():
    with pytest.raises(SettingsError, match=r"listen_rocketmq_tls is 0\.0\.0\.0:8081, beyond loopback"):
        load(None, {}, {"listen_rocketmq_tls": "0.0.0.0:8081"})


async def test_the_tls_port_has_a_self_signed_certificate_and_serves_only_rocketmq(tmp_path):
    port = free_port()
    async with running(tmp_path, instant=True, listen_rocketmq_tls=f"127.0.0.1:{port}"):
        pem = await to_thread(ssl.get_server_certificate, ("127.0.0.1", port))
        options = [("grpc.ssl_target_name_override", "node-1")]
        credentials = grpc.ssl_channel_credentials(pem.encode())
        async with grpc.aio.secure_channel(f"127.0.0.1:{port}", credentials, options) as channel:
            assert (await Client(channel).route()).status.code == pb.TOPIC_NOT_FOUND
            with pytest.raises(grpc.aio.AioRpcError, match="UNIMPLEMENTED"):
                await channel.unary_unary("/tallymq.v1.Admin/ListTopics")(b"", timeout=SECONDS)


async def test_where_certificates_are_required_the_tls_port_needs_a_signature_instead(tmp_path):
    key, certificate = self_signed("node-1")
    files = {"server_key": key, "server_certificate": certificate, "client_ca": certificate, "secrets_key": b"k" * 32}
    for name, content in files.items():
        (tmp_path / name).write_bytes(content)
    address = f"127.0.0.1:{free_port()}"
    settings = {name: str(tmp_path / name) for name in files} | {"client_certificate_required": "true"}
    async with running(tmp_path, instant=True, listen_rocketmq_tls=address, **settings) as node:
        metadata = signed(await new_user(admin_of(node.node.parts.broker), "shop"))
        options = [("grpc.ssl_target_name_override", "node-1")]
        async with grpc.aio.secure_channel(address, grpc.ssl_channel_credentials(certificate), options) as channel:
            codes = [(await Client(channel, metadata=each).route()).status.code for each in ({}, metadata)]
    assert codes == [pb.UNAUTHORIZED, pb.TOPIC_NOT_FOUND]
