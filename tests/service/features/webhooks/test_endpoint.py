"""The allow-list and the other guards of requests. Every target, allowed or not, is a loopback server of the test."""

import asyncio
import socket
import ssl
from contextlib import suppress

import pytest
from aiohttp import web

from tallymq.service.config import allow_list
from tallymq.service.config.loading import load
from tallymq.service.config.settings import SettingsError
from tallymq.service.core.simple.model import TransactionCheck
from tallymq.service.features.webhooks.assignment import Job
from tallymq.service.features.webhooks.front.endpoint import HttpEndpoint, retry_after_ms
from tallymq.service.features.webhooks.model import Outcome
from tallymq.txn.model.webhook import NO_SECRET, Webhook
from tests.support.receiver import Receiver

COMMIT = b'{"decision": "commit"}'


class Resolver:
    """Resolves every name to the receivers' address."""

    async def resolve(self, host, port, family):
        return [{"hostname": host, "host": "127.0.0.1", "port": port, "family": socket.AF_INET, "proto": 0, "flags": 0}]


async def ask(url, targets="127.0.0.1", timeout_ms=60_000, tls=None):
    allowed = allow_list.AllowList(load(None, {}, {"webhook_targets": targets}).value("webhook_targets"))
    job = Job(Webhook("shop", "", url, "", 1, timeout_ms, 0, NO_SECRET), b"key", b"")
    endpoint = HttpEndpoint(allowed, tls or ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), job, Resolver())
    try:
        return await endpoint.ask(TransactionCheck("t", "1", "", [], False, 0, 1))
    finally:
        await endpoint.close()


@pytest.mark.parametrize(
    ("host", "targets", "is_allowed"),
    [
        ("127.0.0.1", "", False),
        ("127.0.0.1", "*", False),
        ("127.0.0.1", "127.0.0.2, ::1, [::1]:{port}", False),
        ("127.0.0.1", "127.0.0.1:1", False),
        ("127.0.0.1", "http://127.0.0.1", False),
        ("127.0.0.1", "http://127.0.0.1:{port}/", True),
        ("127.0.0.1", "127.0.0.0/8:{port}", True),
        ("[::ffff:127.0.0.1]", "*, ::/0", False),
        ("localhost", "*", False),
        ("localhost", "LocalHost:{port}", True),
        ("a.shop.test", "a.shop.test", False),
        ("a.shop.test", "127.0.0.1", False),
        ("a.shop.test", "a.shop.test, 127.0.0.1:1", False),
        ("A.shop.test.", "*.shop.test, 127.0.0.1", True),
        ("ashop.test", "*.shop.test, shop.test, 127.0.0.1", False),
    ],
)
async def test_both_the_host_and_its_resolved_address_must_be_allowed(receiver, host, targets, is_allowed):
    reply = await ask(f"http://{host}:{receiver.port}/", targets.format(port=receiver.port))
    assert len(receiver.requests) == is_allowed
    assert is_allowed or (reply.outcome is Outcome.UNREACHABLE and "not in webhook_targets" in reply.error)


async def test_a_name_alone_admits_a_public_address(receiver, monkeypatch):
    monkeypatch.setattr(allow_list, "is_public", lambda _: True)
    for name in ("other.test", "shop.test"):
        await ask(f"http://{name}:{receiver.port}/", "shop.test")
    assert [each.raw.url.host for each in receiver.requests] == ["shop.test"]


@pytest.mark.parametrize("entry", ["http://a.test/path", "127.0.0.1/8", "127.1", "a.test:0", "*a.test", "a b", "a,,b"])
def test_an_entry_that_could_be_misread_is_rejected(entry):
    with pytest.raises(SettingsError, match=r"webhook.targets"):
        load(None, {}, {"webhook_targets": entry})


async def test_neither_a_redirect_nor_a_proxy_variable_is_followed(receiver, monkeypatch):
    async with Receiver() as other:
        monkeypatch.setenv("http_proxy", f"http://{other.address}")
        monkeypatch.setenv("no_proxy", "")
        receiver.answer = lambda _: web.Response(status=307, headers={"Location": other.url})
        assert (await ask(receiver.url))[:2] == (Outcome.REJECTED, "HTTP 307; redirects are not followed")
        assert not other.requests


async def test_the_certificate_and_its_name_are_verified(authority):
    files, tls = authority.issue("shop.test"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(files.certificate, files.key)
    trusting = ssl.create_default_context(cafile=authority.path)
    async with Receiver(tls=tls) as receiver:
        assert "certificate verify failed" in (await ask(receiver.url)).error
        assert "mismatch" in (await ask(f"https://other.test:{receiver.port}", "*, 127.0.0.1", tls=trusting)).error
        await ask(receiver.url, tls=trusting)
        assert len(receiver.requests) == 1


async def test_only_an_explicit_decision_in_a_valid_answer_decides(receiver):
    unclear = [b"", b"commit", b'"commit"', b"{}", b'{"decision": true}', b'{"decision": "unknown"}', b"\xff"]
    unclear += [COMMIT[:-1], COMMIT + b"x", COMMIT + b" " * 70_000, b'{"a":' + b"[" * 60_000]
    cases = [(200, COMMIT, True), (200, b'\xef\xbb\xbf{"decision":"rollback","why":1}\n', False)]
    cases += [(status, COMMIT, None) for status in (302, 404, 500, 503)] + [(200, each, None) for each in unclear]
    for status, body, commit in cases:
        receiver.answer = lambda _, status=status, body=body: web.Response(status=status, body=body)
        assert (await ask(receiver.url)).commit is commit, (status, body[:40])


@pytest.mark.parametrize("fault", ["silent", "stalled", "cut", "endless"])
async def test_an_answer_that_does_not_end_properly_decides_nothing(receiver, fault):
    async def answer(request):
        response = web.StreamResponse()
        with suppress(ConnectionError):
            if fault != "silent":
                await response.prepare(request.raw)
                await response.write(COMMIT)
            while fault == "endless":
                await response.write(b" " * 65_536)
        if fault == "cut":
            request.raw.transport.close()
        await asyncio.Future()

    receiver.answer = answer
    async with asyncio.timeout(60):
        reply = await ask(receiver.url, timeout_ms=100 if fault in ("silent", "stalled") else 120_000)
    assert (reply.commit, bool(reply.error), "canary" in reply.error) == (None, True, False)


def test_retry_after_is_read_as_seconds_or_a_date():
    waits = {"2": 2_000, "Thu, 01 Jan 1970 00:01:00 GMT": 50_000, "Thu Jan  1 00:01:00 1970": 50_000}
    waits |= {"9" * 400: 86_400_000} | dict.fromkeys(("", "-1", "nan", "soon", "Thu, 01 Jan 1970 00:00:01 GMT"), 0)
    assert {header: retry_after_ms(header, 10) for header in waits} == waits
