"""Who may use the HTTP API, and on which listener."""

from pathlib import Path

import aiohttp
import pytest

from tallymq.service.config.addresses import api_key, http_keys
from tallymq.service.config.loading import load
from tallymq.service.config.settings import SUPERVISOR_SECRET, SettingsError
from tallymq.service.core.access.authorizer import nodes_need_name
from tallymq.service.fronts.http import front
from tallymq.service.fronts.http.guard import SUPERVISOR_HEADER
from tests.service.fronts.http.client import Http, client_tls, http_node, tls_options
from tests.support.certificates import Authority
from tests.support.ports import free_port

REMOVE = "DELETE /v1/nodes/node-1?dry_run"
"""Only an operator gets past NOT_AN_OPERATOR."""


async def test_browsers_on_other_sites_and_unknown_hosts_change_nothing(http: Http) -> None:
    before = http.node.state()
    cross_origin, unknown_host = (403, "CROSS_ORIGIN"), (421, "UNKNOWN_HOST")
    for headers, problem in [
        ({"Origin": "https://other.example"}, cross_origin),
        ({"Origin": "null"}, cross_origin),
        ({"Origin": "http://127.0.0.1:1"}, cross_origin),
        ({"Sec-Fetch-Site": "cross-site"}, cross_origin),
        ({"Sec-Fetch-Site": "same-site"}, cross_origin),
        ({"Host": "other.example", "Origin": "http://other.example"}, unknown_host),
        ({"Host": "localhost.other.example"}, unknown_host),
        ({"Host": "other.example@localhost"}, unknown_host),
        ({"Host": "192.0.2.1:7072"}, unknown_host),
        ({"X-Forwarded-For": "192.0.2.1"}, unknown_host),
    ]:
        for line in ("PUT /v1/topics/new", "GET /openapi.json", "OPTIONS /v1/topics"):
            assert (await http.send(line, headers=headers)).problem == problem, headers
        assert (await http.send("GET /health", headers=headers)).status == 200
    assert http.node.state() == before
    for headers in ({"Origin": http.url, "Sec-Fetch-Site": "same-origin"}, {"Host": "LOCALHOST.:1"}, {"Host": "[::1]"}):
        await http.ok("GET /v1/topics", headers=headers)


@pytest.mark.long
@pytest.mark.parametrize("options", [{}, {"listen_http": "127.0.0.1:0"}], ids=["with the API", "apart"])
async def test_metrics_on_loopback_are_not_served_under_a_foreign_name(tmp_path: Path, options) -> None:
    address = f"127.0.0.1:{free_port()}"
    async with http_node(tmp_path, listen_metrics=address, http_hosts="mq.example", **options) as http:
        for host, status in [("other.example", 421), ("localhost", 200), ("192.0.2.1:80", 200), ("mq.example", 200)]:
            headers = {"Host": host, "X-Forwarded-For": "192.0.2.2"}
            assert (await http.send("GET /metrics", f"http://{address}", headers=headers)).status == status, host


async def test_a_load_balancer_is_accepted_by_its_configured_name(tmp_path: Path) -> None:
    async with http_node(tmp_path, http_hosts="https://MQ.example:443/, second.example", insecure="true") as http:
        for host in ("mq.example", "second.example:8443", "192.0.2.1"):
            await http.ok("GET /v1/topics", headers={"Host": host, "X-Forwarded-For": "192.0.2.2"})
        assert (await http.send("GET /v1/topics", headers={"Host": "third.example"})).problem == (421, "UNKNOWN_HOST")


async def test_where_a_proxy_changes_the_host_only_the_browser_can_vouch_for_an_origin(tmp_path: Path) -> None:
    async with http_node(tmp_path, http_hosts="mq.example") as http:
        for host in (f"127.0.0.1:{http.port}", "mq.example"):
            for origin, site, status in [
                ("https://mq.example:8443", "same-origin", 200),
                ("https://mq.example:8443", "same-site", 403),
                ("https://mq.example:8443", "none", 403),
                ("https://mq.example:8443", "", 403),
                ("https://rebound.example", "same-origin", 403),
                ("null", "same-origin", 403),
            ]:
                headers = {"Host": host, "Origin": origin} | ({"Sec-Fetch-Site": site} if site else {})
                assert (await http.send("GET /v1/topics", headers=headers)).status == status, headers


@pytest.mark.long
async def test_the_api_needs_tls_and_a_certificate_where_scrapers_need_neither(
    tmp_path: Path, authority: Authority
) -> None:
    tls = tls_options(authority, requires_certificate=True)
    async with http_node(tmp_path, operators="alice", http_hosts="mq.example", **tls) as http:
        plain = http.url.replace("https:", "http:")
        assert (await http.send("GET /metrics", plain)).status == 200
        assert (await http.send("GET /health", ssl=client_tls(authority))).status == 200
        claim = {SUPERVISOR_HEADER: " alice", "X-Forwarded-Proto": "https"}
        assert (await http.send("GET /v1/topics", plain, headers=claim)).problem == (403, "TLS_REQUIRED")
        assert (await http.send("GET /v1/topics", ssl=client_tls(authority))).problem == (403, "CERTIFICATE_REQUIRED")
        with pytest.raises(aiohttp.ClientError):
            await http.send("GET /v1/topics", ssl=client_tls(authority, "alice", Authority(tmp_path / "other")))
        assert (await http.send(REMOVE, ssl=client_tls(authority, "bob"))).problem == (403, "NOT_AN_OPERATOR")
        assert (await http.send(REMOVE, ssl=client_tls(authority, "alice"))).status == 409


async def test_a_certificate_that_is_not_required_names_no_principal(tmp_path: Path, authority: Authority) -> None:
    async with http_node(tmp_path, operators="alice", client_ca=str(authority.path), **tls_options(authority)) as http:
        await http.ok("GET /v1/topics", ssl=client_tls(authority))
        assert (await http.send(REMOVE, ssl=client_tls(authority, "alice"))).problem == (403, "NOT_AN_OPERATOR")


async def test_only_the_supervisors_secret_can_name_a_principal(
    tmp_path: Path, authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(SUPERVISOR_SECRET, "secret")
    async with http_node(tmp_path, operators="alice", **tls_options(authority, requires_certificate=True)) as http:
        plain = http.url.replace("https:", "http:")
        for claim, status in [("secret alice", 409), ("secret bob", 403), ("secre alice", 403), ("é alice", 403)]:
            assert (await http.send(REMOVE, plain, headers={SUPERVISOR_HEADER: claim})).status == status


async def test_listen_http_moves_the_api_away_from_the_metrics_port(tmp_path: Path, authority: Authority) -> None:
    metrics = f"127.0.0.1:{free_port()}"
    async with http_node(tmp_path, listen_metrics=metrics, listen_http="127.0.0.1:0", **tls_options(authority)) as http:
        await http.ok("GET /v1/topics", ssl=client_tls(authority))
        assert (await http.send("GET /health", f"http://{metrics}")).status == 200
        assert (await http.send("GET /v1/topics", f"http://{metrics}")).problem == (404, "UNKNOWN_PATH")


async def test_a_metrics_port_beyond_loopback_serves_only_the_pages(
    tmp_path: Path, authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    port, start = free_port(), front.HttpServer.start
    # The settings say "everywhere", and the test stays on loopback.
    monkeypatch.setattr(
        front.HttpServer, "start", lambda own, _, *more, **named: start(own, "127.0.0.1", *more, **named)
    )
    async with http_node(tmp_path, listen_metrics=f"0.0.0.0:{port}", **tls_options(authority)) as http:
        url, tls = f"https://127.0.0.1:{port}", client_tls(authority)
        assert http.url == ""
        assert (await http.send("GET /metrics", url, ssl=tls)).status == 200
        for path in ("/v1/topics", "/openapi.json"):
            assert (await http.send(f"GET {path}", url, ssl=tls)).problem == (404, "UNKNOWN_PATH")
        with pytest.raises(aiohttp.ClientError):
            await http.send("GET /metrics", f"http://127.0.0.1:{port}")


@pytest.mark.parametrize(
    ("options", "listeners", "api"),
    [
        ({}, ["listen_metrics"], "listen_metrics"),
        ({"listen_metrics": "0.0.0.0:7072"}, ["listen_metrics"], ""),
        ({"listen_http": "0.0.0.0:7072"}, ["listen_http"], "listen_http"),
        ({"listen_http": "127.0.0.1:7072"}, ["listen_http"], "listen_http"),
        ({"listen_http": "192.0.2.1:7072"}, ["listen_metrics", "listen_http"], "listen_http"),
    ],
)
def test_the_settings_choose_the_listeners(options: dict[str, str], listeners: list[str], api: str) -> None:
    settings = load(None, {}, {"insecure": "true", **options})
    assert (http_keys(settings), api_key(settings)) == (listeners, api)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"listen_http": "0.0.0.0:8080"}, "listen_http is 0.0.0.0:8080, beyond loopback, without TLS"),
        ({"listen_http": "127.0.0.1:7070"}, "listen and listen_http are both"),
        ({"listen_http": "127.0.0.1:7072", "listen_metrics": "0.0.0.0:7072"}, "includes listen_http"),
        ({"http_hosts": "*"}, "allowed: host names"),
    ],
)
def test_unsafe_or_impossible_settings_are_rejected(options: dict[str, str], text: str) -> None:
    with pytest.raises(SettingsError, match=text):
        load(None, {}, options)


def test_anonymous_clients_of_a_public_api_cannot_change_the_nodes() -> None:
    peers = {"peer_certificate": __file__, "peer_key": __file__, "peer_ca": __file__, "insecure": "true"}
    assert not nodes_need_name(load(None, {}, peers))
    assert nodes_need_name(load(None, {}, peers | {"listen_http": "0.0.0.0:8080"}))
