"""`tallymq certs` creates working certificates for mutual TLS, and never overwrites them by accident."""

import os
import ssl
import stat
import sys
from contextlib import suppress
from pathlib import Path

import grpc
import pytest
from cryptography import x509
from cryptography.x509.oid import NameOID

from tallymq.proto import admin_pb2 as admin
from tests.cli.canned import canned_server
from tests.support.cli.outcome import Tallymq


def contents(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def test_a_node_and_an_operator_speak_mutual_tls_with_them(bare_cli: Tallymq, tmp_path: Path) -> None:
    made = bare_cli("certs", "node1", "operator", "--out", str(tmp_path), "-o", "json")
    assert made.code == 0
    assert made.data[0] == {
        "name": "node1",
        "certificate": str(tmp_path / "node1.pem"),
        "key": str(tmp_path / "node1-key.pem"),
        "ca": str(tmp_path / "ca.pem"),
    }
    files = contents(tmp_path)
    pair = [(files["node1-key.pem"], files["node1.pem"])]
    credentials = grpc.ssl_server_credentials(pair, files["ca.pem"], require_client_auth=True)
    with canned_server(credentials) as server:
        server.will("ListTopics", admin.ListTopicsReply())
        ask = ("--server", server.address, "--tls-ca", str(tmp_path / "ca.pem"), "topic", "list", "-o", "json")
        mine = ("--tls-cert", str(tmp_path / "operator.pem"), "--tls-key", str(tmp_path / "operator-key.pem"))
        assert bare_cli(*ask, *mine).data == []
        stranger = bare_cli(*ask)
        assert stranger.code == 5, "a client without a certificate is rejected"
        assert "Traceback" not in stranger.err


def test_a_certificate_names_the_node_and_where_it_is(bare_cli: Tallymq, tmp_path: Path) -> None:
    words = (
        "certs",
        "node1",
        "--out",
        str(tmp_path),
        "--san",
        "node1.example.com",
        "--san",
        "10.0.0.4",
        "--days",
        "30",
    )
    assert bare_cli(*words).code == 0
    certificate = x509.load_pem_x509_certificate((tmp_path / "node1.pem").read_bytes())
    assert [name.value for name in certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)] == ["node1"]
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == ["node1", "localhost", "node1.example.com"]
    assert [str(ip) for ip in names.get_values_for_type(x509.IPAddress)] == ["127.0.0.1", "::1", "10.0.0.4"]
    assert (certificate.not_valid_after_utc - certificate.not_valid_before_utc).days == 30


def test_keys_are_readable_by_their_owner_alone(bare_cli: Tallymq, tmp_path: Path) -> None:
    before = os.umask(0)
    try:
        assert bare_cli("certs", "node1", "--out", str(tmp_path / "new")).code == 0
    finally:
        os.umask(before)
    modes = {path.name: stat.S_IMODE(path.stat().st_mode) for path in (tmp_path / "new").iterdir()}
    assert modes == {"ca.pem": 0o644, "ca-key.pem": 0o600, "node1.pem": 0o644, "node1-key.pem": 0o600}


def test_certificates_are_overwritten_only_on_request_and_the_ca_never(bare_cli: Tallymq, tmp_path: Path) -> None:
    assert bare_cli("certs", "node1", "--out", str(tmp_path)).code == 0
    before = contents(tmp_path)
    refused = bare_cli("certs", "node2", "node1", "--out", str(tmp_path))
    assert refused.code == 4
    assert "node1.pem exists; nothing was written." in refused.err
    assert contents(tmp_path) == before
    assert bare_cli("certs", "node1", "--out", str(tmp_path), "--force").code == 0
    after = contents(tmp_path)
    assert (after["ca.pem"], after["ca-key.pem"]) == (before["ca.pem"], before["ca-key.pem"])
    assert after["node1.pem"] != before["node1.pem"]


def test_a_node_added_later_has_the_same_ca(bare_cli: Tallymq, tmp_path: Path) -> None:
    assert bare_cli("certs", "node1", "--out", str(tmp_path)).code == 0
    assert bare_cli("certs", "node2", "--out", str(tmp_path)).code == 0
    ca = x509.load_pem_x509_certificate((tmp_path / "ca.pem").read_bytes())
    for name in ("node1", "node2"):
        x509.load_pem_x509_certificate((tmp_path / f"{name}.pem").read_bytes()).verify_directly_issued_by(ca)


def test_the_ca_is_found_at_any_place_in_its_bundle(bare_cli: Tallymq, tmp_path: Path) -> None:
    for name in ("old", "new"):
        assert bare_cli("certs", "node1", "--out", str(tmp_path / name)).code == 0
    old, new = ((tmp_path / name / "ca.pem").read_bytes() for name in ("old", "new"))
    for bundle, code in ((old + new, 0), (new, 4), (new + old, 0)):
        (tmp_path / "old/ca.pem").write_bytes(bundle)
        assert bare_cli("certs", "node1", "--out", str(tmp_path / "old"), "--force").code == code
        issued = x509.load_pem_x509_certificate((tmp_path / "old/node1.pem").read_bytes())
        issued.verify_directly_issued_by(x509.load_pem_x509_certificate(old))


def test_a_certificate_can_be_marked_as_a_nodes(bare_cli: Tallymq, tmp_path: Path) -> None:
    for wrong in (("a/b",), ("bank", "--gateway")):
        assert bare_cli("certs", "node1", "--out", str(tmp_path), "--node-of", *wrong).code == 2
    assert bare_cli("certs", "node1", "--out", str(tmp_path), "--node-of", "bank").code == 0
    extensions = x509.load_pem_x509_certificate((tmp_path / "node1.pem").read_bytes()).extensions
    names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.UniformResourceIdentifier) == ["tallymq://bank/node1"]


def test_certificates_pass_the_strict_checks_of_python_3_13(bare_cli: Tallymq, tmp_path: Path) -> None:
    assert bare_cli("certs", "node1", "--out", str(tmp_path)).code == 0
    client, server = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    for context in (client, server):
        context.load_verify_locations(tmp_path / "ca.pem")
        context.load_cert_chain(tmp_path / "node1.pem", tmp_path / "node1-key.pem")
        context.verify_mode = ssl.CERT_REQUIRED
        context.verify_flags |= ssl.VERIFY_X509_STRICT
    down, up = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = client.wrap_bio(down, up, server_hostname="node1"), server.wrap_bio(up, down, server_side=True)
    for end in ends * 2:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    assert all(end.getpeercert() for end in ends)


def test_a_ca_without_its_certificate_or_key_is_rejected(bare_cli: Tallymq, tmp_path: Path) -> None:
    assert bare_cli("certs", "node1", "--out", str(tmp_path)).code == 0
    (tmp_path / "ca-key.pem").unlink()
    before = contents(tmp_path)
    refused = bare_cli("certs", "node2", "--out", str(tmp_path))
    assert refused.code == 4
    assert "ca-key.pem is missing; nothing was written." in refused.err
    assert contents(tmp_path) == before


@pytest.mark.parametrize("name", ["ca", "../up", "a/b", "node-key", "-x", "", "ü"])
def test_an_invalid_file_name_is_a_usage_error(bare_cli: Tallymq, tmp_path: Path, name: str) -> None:
    assert bare_cli("certs", "--out", str(tmp_path), "--", name).code == 2
    assert list(tmp_path.iterdir()) == []


def test_without_cryptography_one_sentence_says_what_is_missing(
    bare_cli: Tallymq, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "cryptography.x509", None)
    failed = bare_cli("certs", "node1", "--out", str(tmp_path))
    assert failed.code == 1
    assert "needs the package cryptography" in failed.err
    assert "pip install 'cryptography'" in failed.err
    assert list(tmp_path.iterdir()) == []
