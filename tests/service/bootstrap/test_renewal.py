"""A node renews the certificates that its cluster issued, and no others."""

from datetime import timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.hashes import SHA256
from structlog.testing import capture_logs

from tallymq.raftlog.transport.tls import check_own
from tallymq.service.auth.revocation import Revocations
from tallymq.service.core.errors import Refused
from tallymq.txn.queries.revocations import Revocation
from tests.service.gateway.linked import as_peer, as_server
from tests.support.certificates import Authority
from tests.support.service.bootstrapped import MEMBERS, settle
from tests.support.service.running import running
from tests.support.service.tls import HOUR_AGO_MS, der_of
from tests.support.waiting import until


def signing(tmp_path, made, files, **more):
    return running(tmp_path, instant=True, peer_ca_key=str(made.key_path), **as_peer(files), **more)


async def test_only_the_certificate_changes_and_only_when_it_is_due(tmp_path, authority):
    files, fresh = authority.issue("node-1", age_days=8), authority.issue("node-1", "server")
    rest, target = authority.path.read_bytes() + files.key.read_bytes(), tmp_path / "target.pem"
    target.write_bytes(files.certificate.read_bytes() + rest)
    target.chmod(0o600)
    files.certificate.unlink()
    files.certificate.symlink_to(target)
    old, untouched = x509.load_pem_x509_certificate(target.read_bytes()), fresh.certificate.read_bytes()
    async with signing(tmp_path, authority, files, **as_server(fresh)) as node:
        await node.node.renewal.renew_due()
        renewed = target.read_bytes()
        await node.node.renewal.renew_due()
    new = x509.load_pem_x509_certificate(renewed)
    assert (new.not_valid_after_utc - new.not_valid_before_utc).days == 10
    assert new.not_valid_after_utc > old.not_valid_after_utc
    assert (new.public_key(), list(new.extensions)) == (old.public_key(), list(old.extensions))
    assert (target.read_bytes(), fresh.certificate.read_bytes()) == (renewed, untouched)
    assert (files.certificate.is_symlink(), target.stat().st_mode & 0o777, renewed.endswith(rest)) == (1, 0o600, 1)
    assert check_own(files, "node-1") == ""


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("reason", ["read-only", "another CA issued", "no connected node"])
async def test_a_certificate_that_cannot_be_renewed_is_left_alone(tmp_path, authority, reason):
    other = Authority(tmp_path / "other")
    files = (other if reason == "another CA issued" else authority).issue("node-1", age_days=8)
    files.ca.write_bytes(authority.path.read_bytes() + other.path.read_bytes())
    files.certificate.chmod(0o444 if reason == "read-only" else 0o644)
    public = Authority(tmp_path / "public").issue("node-1", age_days=8)
    before = [each.certificate.read_bytes() for each in (files, public)]
    key = {} if reason == "no connected node" else {"peer_ca_key": str(authority.key_path)}
    async with running(tmp_path, instant=True, **key, **as_peer(files), **as_server(public)) as node:
        node.node.renewal.stop()
        with capture_logs() as logs:
            await node.node.renewal.renew_due()
            await node.node.renewal.renew_due()
    assert [reason in each["reason"] for each in logs if "file" in each] == [True], logs
    assert [each.certificate.read_bytes() for each in (files, public)] == before


async def test_a_signer_renews_only_a_members_own_unrevoked_certificate(tmp_path, authority):
    async with signing(tmp_path, authority, authority.issue("node-1"), members=MEMBERS) as node:
        await settle(node)
        serve, two = node.node.renewal.signer.serve, der_of(authority.issue("node-2"))
        assert await serve("node-2", "node-2", two)
        for peer, name, certificate, error in [
            ("node-3", "node-2", two, "MALFORMED_REQUEST"),
            ("node-3", "node-3", two, "MALFORMED_REQUEST"),
            ("node-2", "node-2", b"damaged", "MALFORMED_REQUEST"),
            ("node-9", "node-9", der_of(authority.issue("node-9")), "MEMBERSHIP_ENDED"),
        ]:
            with pytest.raises(Refused) as caught:
                await serve(peer, name, certificate)
            assert caught.value.name == error
        node.node.parts.cluster.revocations = Revocations({"node-2": Revocation(HOUR_AGO_MS)})
        with pytest.raises(Refused) as caught:
            await serve("node-2", "node-2", two)
        assert caught.value.name == "MEMBERSHIP_ENDED"


async def test_a_node_renews_nothing_by_its_own_clock_alone(tmp_path, authority):
    files = authority.issue("node-1", age_days=8)
    before = files.certificate.read_bytes()
    async with signing(tmp_path, authority, files) as node:
        cluster = node.node.parts.cluster
        node.node.renewal.stop()
        await until(lambda: cluster.knows_time)
        cluster.wall_ms = lambda: cluster.clock_ms + 86_400_000
        await node.node.renewal.renew_due()
    assert files.certificate.read_bytes() == before


async def test_a_certificate_that_is_not_valid_yet_is_swapped_with_the_previous_one(tmp_path, authority):
    files = authority.issue("node-1", age_days=1)
    good = x509.load_pem_x509_certificate(files.certificate.read_bytes())
    key = serialization.load_pem_private_key(authority.key_path.read_bytes(), None)
    start, end = good.not_valid_after_utc, good.not_valid_after_utc + timedelta(days=10)
    early = x509.CertificateBuilder(good.issuer, good.subject, good.public_key(), 1, start, end).sign(key, SHA256())
    previous = files.certificate.with_name(files.certificate.name + ".previous")
    async with signing(tmp_path, authority, files) as node:
        node.node.renewal.stop()
        previous.write_bytes(files.certificate.read_bytes())
        files.certificate.write_bytes(early.public_bytes(serialization.Encoding.PEM))
        await node.node.renewal.renew_due()
    assert [x509.load_pem_x509_certificate(each.read_bytes()) for each in (files.certificate, previous)] == [
        good,
        early,
    ]
