"""The console on an unprotected connection, during a rolling upgrade, and while a shard has no leader."""

from tallymq.proto import admin_pb2
from tallymq.service.core.identity.authenticator import Caller
from tallymq.service.fronts.admin.handlers import Admin
from tallymq.service.fronts.http.guard import Guard
from tests.service.fronts.http.client import http_node


async def test_the_sign_in_form_is_not_offered_where_the_key_would_travel_in_plaintext(tmp_path, monkeypatch):
    async with http_node(tmp_path) as http:
        for is_tls in (True, False):
            monkeypatch.setattr(Guard, "caller_of", lambda *_, is_tls=is_tls, **__: Caller("192.0.2.1", is_tls))
            page = (await http.send("GET /console/login")).body.decode()
            assert ('name="credential"' in page, "only over TLS or loopback" in page) == (is_tls, not is_tls)


async def test_another_host_must_sign_in_to_a_new_cluster(tmp_path, monkeypatch):
    monkeypatch.setattr(Guard, "caller_of", lambda *_, **__: Caller("192.0.2.1", is_tls=True))
    async with http_node(tmp_path) as http:
        page = await http.send("GET /console/cluster", allow_redirects=False)
        assert page.headers["Location"].startswith("/console/login")
        assert (await http.send("GET /v1/topics")).problem == (401, "UNAUTHENTICATED")


async def test_a_number_with_two_readings_is_refused(tmp_path):
    async with http_node(tmp_path) as http:
        assert "could mean 1.5 or" in (await http.send("GET /?minutes=1,5")).body.decode()


async def test_cookies_are_secure_if_the_browser_used_https_to_a_proxy(tmp_path):
    async with http_node(tmp_path, http_hosts="mq.example") as http:
        for headers, is_secure, is_bound in [
            ({}, False, False),
            ({"X-Forwarded-Proto": "http"}, False, False),
            ({"X-Forwarded-Proto": "HTTPS, http"}, True, True),
            ({"Forwarded": "for=192.0.2.1;proto=https, proto=http"}, True, True),
            ({"Origin": "https://mq.example", "Sec-Fetch-Site": "same-origin"}, True, False),
        ]:
            cookie = (await http.send("GET /console/login", headers=headers)).headers["Set-Cookie"]
            assert ("; Secure" in cookie, cookie.startswith("__Host-")) == (is_secure, is_bound), headers


async def test_dead_letters_that_could_not_be_counted_are_not_reported_as_none(tmp_path, monkeypatch):
    async def incomplete(*_):
        return admin_pb2.GetGroupReply(missing_shards=[1])

    async with http_node(tmp_path) as http:
        monkeypatch.setattr(Admin, "get_group", incomplete)
        page = (await http.send("GET /console/dead-letters?group=billing")).body
    assert (b"This is incomplete" in page, b"No dead letters" in page) == (True, False)
