"""The configurations of docs/guides/gateways.md, run by HAProxy and nginx in front of two gateways."""

import http.client
import json
import os
import queue
import ssl
import uuid
from contextlib import closing
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote

import grpc
import pytest
from grpc_reflection.v1alpha import reflection_pb2, reflection_pb2_grpc

from tallymq import Tally, Tls
from tallymq.cli.authority import Authority
from tallymq.proto.access_keys import digest_of, generate_key
from tallymq.proto.broker_logic.batches import RECORD_BYTES_MAX
from tests.console.api import Api
from tests.console.browser import Console, address_of
from tests.support.gateways import running_gateways
from tests.support.nginx import nginx
from tests.support.nodes import Cluster, Node
from tests.support.ports import free_port
from tests.support.proxy_guide import configurations, issue_certificate, running_proxy
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.long, pytest.mark.needs_haproxy, pytest.mark.needs_nginx]

LARGEST_BODY_BYTES = RECORD_BYTES_MAX - 64


class Site(NamedTuple):
    gateways: list[Node]
    certificates: Path
    credential: str


class Proxy(NamedTuple):
    site: Site
    grpc_port: int
    http_port: int

    def send(self, line, body=None, headers=()):
        context = ssl.create_default_context(cafile=self.site.certificates / "ca.pem")
        own = {"Host": f"mq.example.com:{self.http_port}", "Authorization": f"Bearer {self.site.credential}"}
        with closing(http.client.HTTPSConnection("127.0.0.1", self.http_port, timeout=120, context=context)) as client:
            client.request(*line.split(), body, own | dict(headers))
            reply = client.getresponse()
            return reply.status, reply.headers, reply.read()

    def new_topic(self):
        """Return the name of a new topic, which has a slash, and its path."""
        name = f"a/{uuid.uuid4().hex}"
        path = f"/v1/topics/{quote(name, safe='')}"
        assert self.send(f"PUT {path}", '{"queue_count": 1}')[0] == 200
        return name, path

    def reflect(self, channel):
        """Open a stream in both directions, and return a function that tells whether it still answers."""
        requests = queue.SimpleQueue()
        replies = reflection_pb2_grpc.ServerReflectionStub(channel).ServerReflectionInfo(
            iter(requests.get, None), metadata=[("authorization", f"Bearer {self.site.credential}")]
        )
        replies.add_done_callback(lambda _: requests.put(None))

        def answers():
            requests.put(reflection_pb2.ServerReflectionRequest(list_services=""))
            return next(replies).HasField("list_services_response")

        return answers


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """A node that enforces authorization, and its gateways."""
    folder = tmp_path_factory.mktemp("proxies")
    certificates = folder / "certs"
    Authority.open(certificates).issue("node-1", ["127.0.0.1"], days=365)
    issue_certificate(certificates)
    files = {"peer_certificate": "node-1.pem", "peer_key": "node-1-key.pem", "peer_ca": "ca.pem"}
    with Cluster.create(folder, 1, {key: certificates / name for key, name in files.items()}) as cluster:
        cluster.start()
        api, (key_id, secret) = Api(address_of(cluster.nodes[0])), generate_key()
        api.call("PUT /tenants/a")
        root = {"administrator": "root", "key_id": key_id, "secret_sha256": digest_of(secret).hex()}
        api.call("PUT /auth", mode="enforcing", **root)
        settings = {"http_hosts": "mq.example.com", "listen_mqtt": "127.0.0.1:0"}
        with running_gateways(cluster, 2, settings) as gateways:
            yield Site(gateways, certificates, f"{key_id}:{secret}")


@pytest.fixture(scope="module", params=[each for each in configurations() if not each.passes_tcp], ids=str)
def proxy(request, site, tmp_path_factory):
    """The guide's text, with only the addresses and the folder of the certificates changed."""
    proxy, (first, second) = Proxy(site, free_port(), free_port()), site.gateways
    ports = {7000: proxy.grpc_port, 7080: first.client_port, 7180: second.client_port}
    ports |= {7002: proxy.http_port, 7082: first.metrics_port, 7182: second.metrics_port}
    with running_proxy(request.param, tmp_path_factory.mktemp("proxy"), site.certificates, ports):
        wait_for("a gateway to be healthy", lambda: proxy.send("GET /health")[0] == 200)
        yield proxy


@pytest.fixture
def channel(proxy):
    credentials = grpc.ssl_channel_credentials((proxy.site.certificates / "ca.pem").read_bytes())
    with grpc.secure_channel(f"127.0.0.1:{proxy.grpc_port}", credentials) as channel:
        yield channel


@pytest.mark.soak
def test_the_largest_messages_pass_through_one_grpc_stream(proxy, caplog):
    topic, _ = proxy.new_topic()
    bodies = [os.urandom(LARGEST_BODY_BYTES) for _ in range(3)]
    options = {"tls": Tls(proxy.site.certificates / "ca.pem"), "credential": proxy.site.credential}
    with Tally(f"tally://127.0.0.1:{proxy.grpc_port}", forwarding="always", **options) as tally:
        for body in bodies:
            tally.publish(topic, body)
        for body, message in zip(bodies, tally.receive(topic, group="a/readers", limit=3), strict=True):
            assert message.body == body
            message.ack()
    assert caplog.messages == []


def test_a_connection_carries_more_streams_than_the_proxies_allow_by_default(proxy, channel):
    streams = [proxy.reflect(channel) for _ in range(130)]
    assert all(answers() for answers in streams)


def test_the_largest_body_and_headers_pass_through_http(proxy):
    _, path = proxy.new_topic()
    body = os.urandom(LARGEST_BODY_BYTES - 33_000)
    # Each of these takes 7,980 bytes in a head. Together they nearly fill a request's.
    headers = {f"Tallymq-Header-part_{number}": quote("é" * 1_330) for number in range(8)}
    assert proxy.send(f"POST {path}/messages", body, headers)[0] == 200
    status, received, content = proxy.send(f"POST {path}/groups/a%2Freaders/receive/binary?wait_ms=20000")
    assert (status, content, {name: received[name] for name in headers}) == (200, body, headers)


def test_the_largest_json_request_and_response_head_pass_through_http(proxy):
    topic, path = proxy.new_topic()
    headers = {f"part_{number}": "é" * 500 for number in range(32)}
    message = {"topic": topic, "headers": headers, "body_base64": "AAAA" * ((LARGEST_BODY_BYTES - 33_000) // 3)}
    assert proxy.send("POST /v1/messages", json.dumps({"messages": [message]}))[0] == 200
    status, received, _ = proxy.send(f"POST {path}/groups/a%2Freaders/receive/binary?wait_ms=20000")
    assert (status, received["Tallymq-Header-part_31"]) == (200, quote("é" * 500))


def test_mqtt_gets_its_websocket(proxy):
    upgrade = {"Connection": "Upgrade", "Upgrade": "websocket", "Origin": f"https://mq.example.com:{proxy.http_port}"}
    socket = {"Sec-WebSocket-Key": "A" * 22 + "==", "Sec-WebSocket-Version": "13", "Sec-WebSocket-Protocol": "mqtt"}
    assert proxy.send("GET /mqtt", headers=upgrade | socket)[0] == 101


def test_the_metrics_are_not_exposed(proxy):
    assert [proxy.send(f"GET {path}")[0] for path in ("/metrics", "/%6detrics")] == [403, 403]


@pytest.mark.soak
def test_the_longest_poll_ends_by_itself_and_an_idle_stream_outlasts_it(proxy, channel):
    _, path = proxy.new_topic()
    answers = proxy.reflect(channel)
    assert answers()
    for wait_ms in (60_000, 2_000):
        assert proxy.send(f"POST {path}/groups/a%2Freaders/receive/binary?wait_ms={wait_ms}")[0] == 204
    assert answers()


def sign_in(browser, site, port):
    """Sign in, submit a form, and return the session's cookie."""
    console = Console(browser, f"https://127.0.0.1:{port}", ignore_https_errors=True)
    with closing(console.context):
        console.open("/console/topic/create")
        console.fill(credential=site.credential)
        console.click("Sign in")
        console.fill(name=f"through-{port}")
        console.click("Create topic")
        console.shows(f"through-{port}")
        assert console.errors == []
        return next(each for each in console.context.cookies() if each["name"].endswith("_session"))


@pytest.mark.soak
@pytest.mark.needs_chromium
def test_an_operator_signs_in_to_the_console(proxy, browser):
    cookie = sign_in(browser, proxy.site, proxy.http_port)
    assert (cookie["secure"], cookie["name"].startswith("__Host-")) == (True, True)


@pytest.mark.soak
@pytest.mark.needs_chromium
def test_an_operator_signs_in_through_nginx_with_its_defaults(site, browser, tmp_path):
    port, stem = free_port(), site.certificates / "proxy"
    tls = f"listen 127.0.0.1:{port} ssl; ssl_certificate {stem}.pem; ssl_certificate_key {stem}-key.pem;"
    with nginx(tmp_path, f"server {{ {tls} location / {{ proxy_pass {address_of(site.gateways[0])}; }} }}", port):
        assert sign_in(browser, site, port)["secure"]
