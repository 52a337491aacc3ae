"""Access keys, from the SDK, the command line, gRPC and HTTP to the principal that the core sees."""

import asyncio
import base64

import aiohttp
import aiosqlite
import grpc
import pytest

from tallymq import AsyncTally
from tallymq.exceptions import Unauthenticated
from tallymq.proto import broker_pb2, messaging_pb2
from tallymq.service.config.settings import SUPERVISOR_SECRET
from tallymq.service.core.errors import Refused
from tallymq.service.core.identity import failures
from tallymq.service.core.identity.authenticator import Caller
from tallymq.service.fronts.http.guard import SUPERVISOR_HEADER, supervisor_assertion
from tests.service.core.identity.support import Users
from tests.support.service.running import SECONDS, error_info, running
from tests.support.waiting import until


@pytest.fixture
async def users(tmp_path):
    async with running(tmp_path, instant=True) as node:
        await node.create_topic("orders", 1)
        yield Users(node)


def basic(text: str) -> str:
    return "Basic " + base64.b64encode(text.encode()).decode()


async def test_every_front_accepts_a_key_and_gives_one_answer_for_an_unknown_key_and_a_wrong_secret(users):
    node, key = users.node, await users.add_key("alice")
    unknown, wrong = "TMQ" + "A" * 16 + key[19:], key[:-1] + "x"
    send = broker_pb2.SendRequest(messages=[broker_pb2.Message(topic="orders", body=b"1")])
    url = f"{node.node.api_url}/v1/topics"
    await users.enforce()
    for call, request in ((node.messaging.Route, messaging_pb2.RouteRequest()), (node.simple.Send, send)):
        await call(request, metadata=[("authorization", f"Bearer {key}")], timeout=SECONDS)
        answers = set()
        for bad in (unknown, wrong):
            with pytest.raises(grpc.aio.AioRpcError) as failed:
                await call(request, metadata=[("authorization", f"Bearer {bad}")], timeout=SECONDS)
            answers.add((error_info(failed.value).reason, failed.value.details()))
        assert [name for name, _ in answers] == ["UNAUTHENTICATED"]
    async with aiohttp.ClientSession() as http:
        for header, status in ((f"bearer  {key}", 200), (basic(key), 200), (basic(wrong), 401), ("Negotiate x", 401)):
            async with http.get(url, headers={"Authorization": header}) as reply:
                assert (reply.status, "WWW-Authenticate" in reply.headers) == (status, status == 401)
                assert key[20:-1] not in await reply.text()


async def test_a_header_of_a_proxy_is_ignored_but_a_wrong_key_fails_even_with_authorization_off(users):
    key = await users.add_key("alice")
    foreign = [basic("proxy:password"), "Basic \udcff", "Bearer opaque", "Bearer eyJhbGciOiJIUzI1NiJ9.e30.c2ln", ""]
    for header in foreign:
        assert (await users.authenticate(header, Caller("192.0.2.1", certified_name="bob"))).name == "bob"
    found = await users.node.node.parts.core.authenticator.authenticate(
        Caller("::ffff:127.0.0.1", certified_name="bob"), [foreign[0], f"Bearer {key}"]
    )
    assert (found.name, found.source, found.credential) == ("alice", "127.0.0.1", key[:19])
    for bad in (key[:19], key + "0", key + "é", key + "0" * 7_000):
        with pytest.raises(Refused, match="UNAUTHENTICATED"):
            await users.authenticate(f"Bearer {bad}")


async def test_a_key_is_accepted_from_another_host_only_over_tls(users):
    header = f"Bearer {await users.add_key('alice')}"
    assert (await users.authenticate(header, Caller("192.0.2.1", is_tls=True))).source == "192.0.2.1"
    with pytest.raises(Refused, match="only over TLS or loopback"):
        await users.authenticate(header, Caller("192.0.2.1"))


async def test_behind_a_supervisor_the_connection_of_the_client_counts_not_that_of_the_supervisor(
    tmp_path, monkeypatch
):
    monkeypatch.setenv(SUPERVISOR_SECRET, "shared")
    async with running(tmp_path, instant=True) as node, aiohttp.ClientSession() as http:
        authorization = {"Authorization": f"Bearer {await Users(node).add_key('alice')}"}
        for is_tls, status in ((True, 200), (False, 401)):
            claim = {SUPERVISOR_HEADER: supervisor_assertion("shared", Caller("192.0.2.1", is_tls))}
            async with http.get(f"{node.node.api_url}/v1/topics", headers=authorization | claim) as reply:
                assert reply.status == status


async def test_failures_wait_while_a_valid_key_from_the_same_host_passes(users, monkeypatch):
    monkeypatch.setattr(failures, "BURST_S", -SECONDS)
    monkeypatch.setattr(failures, "DELAY_S_MAX", 2 * SECONDS)
    key = await users.add_key("alice")
    failing = asyncio.create_task(users.authenticate(f"Bearer {key}0"))
    for _ in range(100):
        await asyncio.sleep(0)
        assert (await users.authenticate(f"Bearer {key}")).name == "alice"
    assert not failing.done()
    failing.cancel()


def test_failures_are_counted_by_source_in_bounded_memory(monkeypatch):
    monkeypatch.setattr(failures, "SOURCES_MAX", 2)
    logins = failures.FailedLogins(2)
    assert [logins.delay_s(f"2001:db8::{n}", 0) for n in range(14)] == [0] * 10 + [0.5, 1, 1, 1]
    assert logins.delay_s("192.0.2.1", 0) == 0
    assert logins.delay_s("2001:db8::1", 1) == 0.5
    logins.delay_s("192.0.2.2", 1), logins.delay_s("192.0.2.3", 1)
    assert logins.delay_s("2001:db8::1", 1) == 0


async def test_a_client_follows_its_file_when_the_key_of_its_open_stream_is_deleted(users, tmp_path):
    file, old = tmp_path / "key", await users.add_key("alice")
    file.write_text(old)
    await users.enforce()
    async with AsyncTally(users.url, credential_file=file, timeout_s=SECONDS) as tally:
        assert (await tally.publish("orders", b"1")).offset == 0
        file.write_text(new := await users.add_key("alice"))
        await users.delete_key("alice", old)
        assert (await tally.publish("orders", b"2")).offset == 1
        await users.delete_key("alice", new)
        with pytest.raises(Unauthenticated):
            await tally.publish("orders", b"3")


@pytest.mark.long
async def test_each_publish_and_health_name_a_deleted_key_until_its_file_is_mended(users, tmp_path):
    file = tmp_path / "key"
    file.write_text(old := await users.add_key("alice"))
    await users.enforce()
    tally = AsyncTally(users.url, credential_file=file, timeout_s=600, fail_fast=False)
    async with asyncio.timeout(SECONDS), tally:
        await tally.start()
        await tally.publish("orders", b"1")
        await users.delete_key("alice", old)
        for _ in range(4):
            with pytest.raises(Unauthenticated):
                await tally.publish("orders", b"2")
        await until(lambda: "access key" in str(tally.health().problems))
        file.write_text(await users.add_key("alice"))
        await until(lambda: not tally.health().problems)
        assert (await tally.publish("orders", b"3")).offset == 1


async def test_a_client_with_a_fallback_commits_while_its_key_is_rejected(users, tmp_path, bank):
    file = tmp_path / "key"
    file.write_text(old := await users.add_key("alice"))
    await users.enforce()
    path = bank("shop")
    options = {"service": "shop", "database": f"sqlite:///{path}", "fallback": "outbox"}
    async with AsyncTally(users.url, credential_file=file, **options) as tally, aiosqlite.connect(path) as db:
        await tally.start()
        await tally.publish("orders", b"1")
        await users.delete_key("alice", old)
        async with tally.transaction(db) as tx:
            tx.publish("orders", b"2")
        assert await db.execute_fetchall("SELECT count(*) FROM tallymq_outbox") == [(1,)]


async def test_a_wrong_key_fails_without_waiting_for_the_timeout(users):
    wrong = await users.add_key("alice") + "0"
    tally = AsyncTally(users.url, credential=wrong, group="shop", timeout_s=600)
    tally.check("orders")(lambda _message: None)
    async with asyncio.timeout(SECONDS):
        for call in (tally.start, lambda: tally.publish("orders", b"1"), tally.admin.list_topics):
            with pytest.raises(Unauthenticated) as failed:
                await call()
            assert wrong[20:] not in str(failed.value)
        await tally.close()


async def test_a_caller_whose_credential_lapses_after_its_login_learns_why(users):
    key = await users.add_key("alice")
    alice = await users.authenticate(f"Bearer {key}")
    await users.delete_key("alice", key)
    reasons = {
        alice: "the access key was deleted",
        alice.over_mqtt(): "the access key was deleted",
        alice._replace(expires_ms=1): "the access key has expired",
        alice._replace(expires_ms=1, credential="jwt"): "the token has expired",
    }
    for principal, reason in reasons.items():
        with pytest.raises(Refused, match=reason):
            await users.node.node.parts.broker.route(principal)
