"""The cluster CA signs only node certificates, with the same profile as `tallymq certs`."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from tallymq.proto.certificates import named
from tallymq.raftlog.settings import TlsFiles
from tallymq.raftlog.transport.tls import accepting_context, check_own, common_name, dialling_context, is_of_node
from tallymq.service.auth.authority import (
    Authority,
    AuthorityUnusable,
    RequestUnusable,
    SigningRequest,
    find_pinned,
    is_issued_by,
    open_authority,
    signs_clients,
)
from tallymq.service.config.loading import load
from tests.support import certificates as throwaway

SECONDS = 60.0


@pytest.fixture
def made(tmp_path: Path) -> throwaway.Authority:
    return throwaway.Authority(tmp_path)


def request(key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey, name: str = "node-4") -> bytes:
    builder = x509.CertificateSigningRequestBuilder().subject_name(named(name))
    return builder.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM)


async def test_a_joined_node_and_a_bootstrap_member_speak_mutual_tls(made: throwaway.Authority, tmp_path: Path) -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    signed = Authority.open(made.path, made.key_path).sign(
        SigningRequest.parse(request(key)), ["10.0.0.4", "db.example"], "bank"
    )
    files = TlsFiles(tmp_path / "new.pem", tmp_path / "new-key.pem", made.path)
    files.certificate.write_bytes(signed)
    files.key.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    assert check_own(files, "node-4") == ""
    shown: asyncio.Future[dict[str, Any]] = asyncio.get_running_loop().create_future()

    async def accept(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        shown.set_result(writer.get_extra_info("peercert"))
        writer.close()

    server = await asyncio.start_server(accept, "127.0.0.1", 0, ssl=accepting_context(made.issue("node-1")))
    async with server:
        port = server.sockets[0].getsockname()[1]
        _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=dialling_context(files))
        certificate = await asyncio.wait_for(shown, SECONDS)
        assert common_name(certificate) == "node-4"
        assert is_of_node(certificate, "bank"), "no client's certificate says so"
        assert not is_of_node(certificate, "another cluster")
        writer.close()


def test_a_signed_certificate_names_the_node_and_where_it_is(made: throwaway.Authority) -> None:
    authority = Authority.open(made.path, made.key_path)
    parsed = SigningRequest.parse(request(ec.generate_private_key(ec.SECP256R1())))
    signed = authority.sign(parsed, ["10.0.0.4", "db.example", "localhost"], "bank")
    certificate = x509.load_pem_x509_certificate(signed)
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == ["node-4", "localhost", "db.example"]
    assert [str(ip) for ip in names.get_values_for_type(x509.IPAddress)] == ["127.0.0.1", "::1", "10.0.0.4"]
    assert not certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    assert is_issued_by(certificate, made.certificate)
    assert certificate.public_key() == parsed.public_key


def test_one_authority_for_nodes_and_clients_is_noticed(made: throwaway.Authority, tmp_path: Path) -> None:
    other = throwaway.Authority(tmp_path / "clients")
    pair = {"server_certificate": str(made.path), "server_key": str(made.key_path)}
    peers = {f"peer_{what}": str(path) for what, path in (("certificate", made.path), ("key", made.key_path))}
    both = tmp_path / "both.pem"
    both.write_bytes(other.path.read_bytes() + made.path.read_bytes())
    for client_ca, is_shared in ((made.path, True), (other.path, False), (both, True)):
        given = pair | peers | {"peer_ca": str(made.path), "client_ca": str(client_ca)}
        assert signs_clients(load(None, {}, given)) is is_shared, client_ca
    assert not signs_clients(load(None, {}, peers | {"peer_ca": str(made.path)}))


def test_the_same_key_is_known_again_and_another_is_not() -> None:
    key, other = ec.generate_private_key(ec.SECP256R1()), ec.generate_private_key(ec.SECP256R1())
    assert SigningRequest.parse(request(key)).key_digest == SigningRequest.parse(request(key)).key_digest
    assert SigningRequest.parse(request(key)).key_digest != SigningRequest.parse(request(other)).key_digest


def tampered() -> bytes:
    """Return a signing request whose public key is not the one that signed it."""
    keys = [ec.generate_private_key(ec.SECP256R1()) for _ in range(2)]
    points = [key.public_key().public_bytes(Encoding.X962, PublicFormat.UncompressedPoint) for key in keys]
    signed = x509.load_pem_x509_csr(request(keys[0])).public_bytes(Encoding.DER)
    assert points[0] in signed
    return x509.load_der_x509_csr(signed.replace(*points)).public_bytes(Encoding.PEM)


@pytest.mark.parametrize(
    ("pem", "why"),
    [
        (b"", "not a PEM certificate signing request"),
        (
            b"-----BEGIN CERTIFICATE REQUEST-----\nAAAA\n-----END CERTIFICATE REQUEST-----\n",
            "not a PEM certificate signing",
        ),
        (b"x" * 20_000, "more than"),
        (tampered(), "does not match its key"),
        (request(rsa.generate_private_key(65_537, 2048)), "P-256"),
        (request(ec.generate_private_key(ec.SECP384R1())), "P-256"),
    ],
    ids=["empty", "garbage", "long", "another's key", "RSA", "another curve"],
)
def test_a_request_that_cannot_be_signed_is_refused(pem: bytes, why: str) -> None:
    with pytest.raises(RequestUnusable, match=why):
        SigningRequest.parse(pem)


def test_a_node_named_twice_is_refused() -> None:
    subject = x509.Name([*named("node-4"), *named("node-1")])
    builder = x509.CertificateSigningRequestBuilder().subject_name(subject)
    pem = builder.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256()).public_bytes(Encoding.PEM)
    with pytest.raises(RequestUnusable, match="exactly one common name"):
        SigningRequest.parse(pem)


def test_only_the_key_of_the_authority_is_taken(made: throwaway.Authority, tmp_path: Path) -> None:
    other = throwaway.Authority(tmp_path / "other")
    with pytest.raises(AuthorityUnusable, match="is not the key"):
        Authority.open(made.path, other.key_path)
    with pytest.raises(AuthorityUnusable, match="cannot use peer_ca"):
        Authority.open(made.path, made.path)
    both = tmp_path / "both.pem"
    both.write_bytes(other.path.read_bytes() + made.path.read_bytes())
    authority = Authority.open(both, made.key_path)
    assert authority.fingerprint == made.certificate.fingerprint(hashes.SHA256())
    assert find_pinned(authority.pem, authority.fingerprint) == made.certificate
    assert find_pinned(other.path.read_bytes(), authority.fingerprint) is None
    assert find_pinned(b"nothing", authority.fingerprint) is None


def test_a_node_without_the_key_signs_nothing(made: throwaway.Authority) -> None:
    files = made.issue("node-1")
    given = {"peer_certificate": files.certificate, "peer_key": files.key, "peer_ca": files.ca}
    texts = {key: str(value) for key, value in given.items()}
    assert open_authority(load(None, {}, texts)) is None
    assert open_authority(load(None, {}, texts | {"peer_ca_key": str(made.key_path)})) is not None


def test_a_certificate_of_another_authority_is_not_its_own(made: throwaway.Authority, tmp_path: Path) -> None:
    other = throwaway.Authority(tmp_path / "other")
    files = other.issue("node-4")
    certificate = x509.load_pem_x509_certificate(files.certificate.read_bytes())
    assert is_issued_by(certificate, other.certificate)
    assert not is_issued_by(certificate, made.certificate)
