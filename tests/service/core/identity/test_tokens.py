"""JWTs: what is accepted, the issuer's keys and their rotation, and a client that renews its token."""

import asyncio
import json
import ssl
import time
from contextlib import asynccontextmanager

import jwt
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer as Server
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from structlog.testing import capture_logs

from tallymq import AsyncTally
from tallymq.exceptions import Unauthenticated
from tallymq.service.config.loading import load
from tallymq.service.config.settings import SettingsError
from tallymq.service.core.errors import Refused
from tallymq.service.core.identity import issuer_keys
from tallymq.service.core.identity.authenticator import Caller
from tallymq.service.core.identity.key_formats import BYTES_MAX, KeysUnusable, parse_keys
from tallymq.service.core.identity.tokens import Tokens
from tallymq.service.server.preflight import check_settings
from tests.service.core.identity.support import Issuer, Users, jwks
from tests.support.certificates import Authority
from tests.support.receiver import Receiver
from tests.support.service.running import SECONDS, running
from tests.support.waiting import until

ISSUER = Issuer()


@pytest.fixture(autouse=True)
def _short_pause(monkeypatch):
    monkeypatch.setattr(issuer_keys, "PAUSE_S", 0.001)


@pytest.fixture
def file(tmp_path):
    (tmp_path / "keys").write_text(jwks(ISSUER))
    return tmp_path / "keys"


@asynccontextmanager
async def verifying(**settings):
    """Yield a function that returns the name of a token's principal."""
    tokens = Tokens(load(None, {}, Issuer.SETTINGS | {key: str(value) for key, value in settings.items()}))

    async def name_of(token):
        return (await tokens.verify(token, "127.0.0.1", True)).name

    tokens.start()
    try:
        yield name_of
    finally:
        tokens.stop()


async def test_a_token_is_rejected_with_the_reason(file):
    header, _, signature = ISSUER.token().split(".")
    now = int(time.time())
    rejected = [
        (ISSUER.token(exp=now - 1), "has expired"),
        (ISSUER.token(exp=now - 600), "has expired"),
        (ISSUER.token(exp=None), "has no claim exp"),
        (ISSUER.token(exp=float("inf")), "invalid claim"),
        (ISSUER.token(nbf=now + 600), "not valid yet"),
        (ISSUER.token(aud="other"), "another audience"),
        (ISSUER.token(aud=None), "has no claim aud"),
        (ISSUER.token(sub=None), "has no claim sub"),
        *((ISSUER.token(sub=subject), "has a subject") for subject in ("", "a\nb", "\ud800", "x" * 300)),
        (Issuer().token(), "not signed"),
        (f"{header}.{ISSUER.token(sub='root').split('.')[1]}.{signature}", "not signed"),
        (jwt.encode(ISSUER.claims(), None, "none"), "not signed"),
        (jwt.encode(ISSUER.claims(), jwt.Key.from_secret(ISSUER.jwk["x"]), headers={"kid": "first"}), "not signed"),
    ]
    async with verifying(jwt_keys=file) as name_of:
        assert await name_of(ISSUER.token(aud=["other", "tallymq"], iat=now + 30, exp=10**30)) == "jwt:billing"
        for token, reason in rejected:
            with pytest.raises(Refused, match=f"UNAUTHENTICATED.*{reason}"):
                await name_of(token)


async def test_a_configured_claim_names_the_tenant_and_the_subject_cannot(file):
    async with verifying(jwt_keys=file, jwt_tenant_claim="org") as name_of:
        assert await name_of(ISSUER.token(org="acme", sub="other/x")) == "jwt:acme/other/x"
        for tenant in (None, "", "acme/x", ["acme"], "Acme Inc"):
            with pytest.raises(Refused, match="names no tenant"):
                await name_of(ISSUER.token(org=tenant, sub="other/x"))


async def test_a_new_key_in_the_file_works_at_once_and_a_removed_one_no_longer(file):
    second, token = Issuer("second", ed25519.Ed25519PrivateKey.generate(), "EdDSA"), ISSUER.token()
    async with verifying(jwt_keys=file) as name_of:
        assert await name_of(token)
        file.write_text("{")
        with pytest.raises(Refused, match="NOT_READY"):
            await name_of(second.token())
        assert await name_of(ISSUER.token(sub="other"))
        file.write_text(second.pem)
        assert await name_of(second.token())
        with pytest.raises(Refused, match="not signed"):
            await name_of(token)


async def test_keys_are_fetched_once_for_many_tokens_and_kept_if_the_url_fails():
    replies, second = [], Issuer("second")

    async def answer(_request):
        return replies.pop()

    application = web.Application()
    application.router.add_get("/keys", answer)
    replies.append(web.Response(text=jwks(ISSUER)))
    async with Server(application) as server, verifying(jwt_keys_url=server.make_url("/keys")) as name_of:
        assert await name_of(ISSUER.token())
        too_large = web.Response(text=jwks(second) + " " * BYTES_MAX)
        for reply in (too_large, web.Response(status=302, headers={"Location": "/keys"}), web.Response(status=500)):
            replies[:] = [web.Response(text=jwks(second)), reply]
            with pytest.raises(Refused, match="NOT_READY"):
                await name_of(second.token())
            assert await name_of(ISSUER.token(sub=str(reply.status)))
        assert await asyncio.gather(*(name_of(second.token()) for _ in range(3))) == ["jwt:billing"] * 3
        assert not replies


async def test_the_token_for_the_keys_is_current_and_reaches_only_its_issuer(tmp_path):
    files, token = Authority(tmp_path).issue("issuer"), tmp_path / "token"
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(files.certificate, files.key)
    first, second, unknown = ISSUER.token(sub="node"), ISSUER.token(sub="rotated"), Issuer("unknown").token()
    token.write_text(f"{first}\n")
    async with Receiver(tls=tls) as issuer, Receiver(tls=tls) as other:
        issuer.answer = lambda _: web.Response(text=jwks(ISSUER))
        async with verifying(jwt_keys_url=issuer.url, jwt_keys_ca=files.ca, jwt_keys_token=token) as name_of:
            assert await name_of(ISSUER.token()) == "jwt:billing"
            issuer.answer = lambda _: web.Response(status=307, headers={"Location": other.url})
            for text in (second, ISSUER.token(iss="another")):
                token.write_text(text)
                with pytest.raises(Refused, match="NOT_READY"):
                    await name_of(unknown)
        token.write_text(first)
        stranger = Authority(tmp_path, "stranger").path
        async with verifying(jwt_keys_url=other.url, jwt_keys_ca=stranger, jwt_keys_token=token) as name_of:
            with pytest.raises(Refused, match="NOT_READY"):
                await name_of(ISSUER.token())
    assert {each.headers["Authorization"] for each in issuer.requests} == {f"Bearer {first}", f"Bearer {second}"}
    assert other.requests == []


def test_keys_are_read_as_people_save_them(tmp_path):
    certificate = Authority(tmp_path).issue("issuer").certificate.read_text()
    for text in (jwks(ISSUER), json.dumps(ISSUER.jwk), ISSUER.pem, json.dumps(ISSUER.pem), f"# 2027\n{certificate}"):
        (key,) = parse_keys(text.replace("\n", " \r\n").encode("utf-8-sig"))
        assert key.algorithms == ("ES256",)
        with pytest.raises(KeysUnusable, match="not UTF-8"):
            parse_keys(text.encode("utf-16"))


async def test_every_kind_of_key_verifies_and_a_damaged_one_is_reported(file):
    curves = {"ES384": ec.SECP384R1(), "ES512": ec.SECP521R1()}
    issuers = [Issuer(name, ec.generate_private_key(curve), name) for name, curve in curves.items()]
    issuers += [Issuer("ed", ed448.Ed448PrivateKey.generate(), "EdDSA")]
    issuers += [Issuer("rsa", rsa.generate_private_key(65537, 2_048), "PS256")]
    file.write_text(json.dumps({"keys": [ISSUER.jwk | {"kty": "ec"}, *(each.jwk for each in issuers)]}))
    with capture_logs() as logs:
        async with verifying(jwt_keys=file) as name_of:
            assert {await name_of(each.token()) for each in issuers} == {"jwt:billing"}
            await until(lambda: ["first"] in [line.get("keys") for line in logs])


def test_unusable_keys_are_rejected_with_the_reason():
    weak = Issuer("weak", rsa.generate_private_key(65537, 1_024), "RS256")
    unusable = [
        (ISSUER.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode(), "private key"),
        (json.dumps(ISSUER.jwk | {"d": "AA"}), "private key"),
        (ISSUER.pem + ISSUER.pem[:80], "block 2"),
        ('{"jwks_uri": "x"}', "discovery document"),
        ("<html>", "neither PEM nor JSON"),
        ("[" * 100_000, "deeply nested"),
        (jwks(*[ISSUER] * 65), "more than 64"),
    ]
    skipped = [weak.jwk, {"kty": "oct", "k": "c2VjcmV0"}, ISSUER.jwk | {"use": "enc"}, {"kty": "RSA", "n": 1, "e": 1}]
    skipped += [ISSUER.jwk | {"alg": algorithm} for algorithm in ("none", "HS256", ["ES256"])]
    for text, reason in (*unusable, (json.dumps({"keys": skipped}), "no public signature key")):
        with pytest.raises(KeysUnusable, match=reason):
            parse_keys(text.encode())


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({}, "either jwt_keys or jwt_keys_url"),
        ({"jwt_keys": "keys", "jwt_audience": ""}, "JWTs need"),
        ({"jwt_keys": "https://issuer.test/keys"}, "goes into jwt_keys_url"),
        ({"jwt_keys_url": "http://issuer.test/keys"}, "must be https"),
        ({"jwt_keys_url": "http://127.0.0.1/keys", "jwt_keys_token": __file__}, "begins with https"),
        ({"jwt_keys_url": "https://issuer.test/keys", "jwt_keys_token": __file__}, "one token"),
        ({"jwt_keys_url": "https://issuer.test/keys", "jwt_keys_ca": __file__}, "no PEM certificate"),
        ({"jwt_keys": "no-such-file"}, "cannot be read"),
    ],
)
def test_incomplete_settings_stop_the_start(settings, reason):
    with pytest.raises(SettingsError, match=reason):
        check_settings(load(None, {}, Issuer.SETTINGS | settings))


async def test_a_token_of_another_issuer_is_ignored_unless_the_caller_would_be_denied_anyway(tmp_path, file):
    async with running(tmp_path, instant=True, jwt_keys=str(file), **Issuer.SETTINGS) as node:
        users, foreign, own = Users(node), f"Bearer {ISSUER.token(iss='other')}", f"Bearer {ISSUER.token()}"
        assert (await users.authenticate(foreign, Caller("192.0.2.1"))).name == ""
        assert (await users.authenticate(own)).name == "jwt:billing"
        with pytest.raises(Refused, match="only over TLS"):
            await users.authenticate(own, Caller("192.0.2.1"))
        assert (await users.authenticate(f"Bearer {ISSUER.token(iss='other', groups='g' * 6_000)}")).name == ""
        with pytest.raises(Refused, match="more than 7,000 characters"):
            await users.authenticate(f"Bearer {ISSUER.token(groups='g' * 6_000)}")
        await users.enforce()
        assert (await users.authenticate(foreign, Caller("127.0.0.1", certified_name="bob"))).name == "bob"
        with pytest.raises(Refused, match="jwt_issuer"):
            await users.authenticate(foreign)


async def test_a_client_renews_its_token_for_its_open_streams(tmp_path, file):
    async with running(tmp_path, instant=True, jwt_keys=str(file), **Issuer.SETTINGS) as node:
        users, received = Users(node), []
        await node.create_topic("orders", 1)
        await users.grant_all("jwt:billing")
        await users.enforce()
        expires = int(time.time()) + 2

        async def token():
            return ISSUER.token(exp=expires if time.time() < expires else expires + 600)

        tally = AsyncTally(users.url, credential=token, timeout_s=SECONDS)
        tally.consumer("orders", group="shipping")(lambda message: received.append(message.body))
        async with tally:
            await tally.start()
            await tally.publish("orders", b"before")
            await until(lambda: time.time() > expires)
            await tally.publish("orders", b"after")
            await until(lambda: b"after" in received)
        wrong = AsyncTally(users.url, credential=lambda: ISSUER.token(aud="other"), timeout_s=600)
        with pytest.raises(Unauthenticated, match="another audience"):
            await wrong.publish("orders", b"never")
        await wrong.close()
