"""Signing in over HTTPS with a JWT and with a client certificate, in Chromium against one node."""

from contextlib import closing, contextmanager

import pytest
from playwright.sync_api import expect

from tests.console.browser import Console
from tests.console.scenes import enforcing
from tests.service.core.identity.support import Issuer
from tests.service.fronts.http.client import tls_options
from tests.support.certificates import Authority
from tests.support.nodes import Cluster

pytestmark = [pytest.mark.long, pytest.mark.needs_chromium]

ISSUER = Issuer()


@contextmanager
def signed_out(browser, folder, *, with_certificate):
    """Yield a tab on a node where the subject `billing` and the certificate `ops` may each administer one topic."""
    authority = Authority(folder / "certs")
    (folder / "issuer.pem").write_text(ISSUER.pem)
    settings = {"free_bytes_min": 0, "jwt_keys": folder / "issuer.pem", **Issuer.SETTINGS, **tls_options(authority)}
    if with_certificate:
        settings |= {"client_ca": authority.path, "client_certificate_required": True}
    with Cluster.create(folder, 1, settings) as cluster:
        (node,) = cluster.nodes
        node.start()
        node.wait_ready()
        address, files = f"https://{node.host}:{node.metrics_port}", authority.issue("ops")
        certificate = {"origin": address, "certPath": files.certificate, "keyPath": files.key}
        certificates = [certificate] if with_certificate else []
        console = Console(browser, address, ignore_https_errors=True, client_certificates=certificates)
        with closing(console.context):
            api = console.context.request
            for name, topic in (("jwt:billing", "bills"), ("ops", "alerts")):
                grant = {"permission": "administer", "kind": "topic", "pattern": topic}
                expect(api.put(f"/v1/topics/{topic}", data={"queue_count": 1})).to_be_ok()
                expect(api.post(f"/v1/users/{name}/grant", data={"grants": [grant]})).to_be_ok()
            expect(api.put("/v1/auth", data=enforcing())).to_be_ok()
            yield console
        assert console.errors == []


def pause(console, topic):
    expect(console.main.locator("tbody th")).to_have_text([topic])
    console.click(topic)
    console.click("Pause")
    console.click("Pause topic")
    console.shows("This topic is paused")


def test_a_token_signs_in_unless_it_is_malformed_or_has_expired(browser, tmp_path):
    with signed_out(browser, tmp_path, with_certificate=False) as console:
        console.open("/console/topics")
        for credential, error in (
            ("my password", "neither an access key nor a token"),
            (ISSUER.token(exp=1), "expired"),
        ):
            console.fill(credential=credential)
            console.click("Sign in")
            console.fails(401, error)
        console.fill(credential=ISSUER.token())
        console.click("Sign in")
        expect(console.page.locator(".account")).to_contain_text("jwt:billing")
        pause(console, "bills")
        assert all(each["secure"] and each["name"].startswith("__Host-") for each in console.context.cookies())


@pytest.mark.soak
def test_a_client_certificate_needs_no_form(browser, tmp_path):
    with signed_out(browser, tmp_path, with_certificate=True) as console:
        console.open("/console/topics")
        expect(console.page.locator(".account")).to_contain_text("ops")
        expect(console.page.get_by_text("Sign out")).to_have_count(0)
        pause(console, "alerts")
