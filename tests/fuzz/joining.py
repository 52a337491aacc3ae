"""Fuzz targets for the requests of a joining node and the untrusted replies that it receives."""

import base64
from functools import cache

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from tallymq.proto import admin_pb2, certificates
from tallymq.proto.refusals import Error
from tallymq.service.auth import tokens
from tallymq.service.auth.authority import RequestUnusable, SigningRequest, fingerprint_of
from tallymq.service.bootstrap import joining
from tallymq.service.bootstrap.calls import JoinFailed, decode_details
from tallymq.service.core.errors import Refused
from tallymq.service.fronts.grpc.status import to_status

KEY = ec.derive_private_key(12_345, ec.SECP256R1())
"""A fixed test key, used for both the joining node and the CA."""


def _armoured(kind: str, encoded: bytes) -> str:
    """Wrap bytes as PEM, so that the fuzzer exercises the parser rather than base64 errors."""
    return f"-----BEGIN {kind}-----\n{base64.encodebytes(encoded).decode()}-----END {kind}-----\n"


def read_token(data: bytes) -> None:
    """Parse a join token. It must be rejected or round-trip."""
    try:
        text = data.decode()
        assert tokens.parse(text).text == text.strip()
    except UnicodeDecodeError, tokens.TokenUnreadable:
        return


def token_seeds() -> list[bytes]:
    """Return tokens for clusters with TLS, without client TLS, and without a CA."""
    secret, authority = bytes(range(32)), bytes(range(100, 132))
    known = [(authority, True), (authority, False), (b"", False)]
    return [tokens.Token("node-4", secret, pin, is_tls=is_tls).text.encode() for pin, is_tls in known]


def read_signing_request(data: bytes) -> None:
    """Parse a certificate signing request. It must be rejected or yield a key digest."""
    for pem in (data, _armoured("CERTIFICATE REQUEST", data).encode()):
        try:
            assert len(SigningRequest.parse(pem).key_digest) == 32
        except RequestUnusable:
            continue


def signing_request_seeds() -> list[bytes]:
    """Return requests with a supported and an unsupported key type."""
    builder = x509.CertificateSigningRequestBuilder().subject_name(certificates.named("node-4"))
    keys = (KEY, ec.derive_private_key(12_345, ec.SECP384R1()))
    return [builder.sign(key, hashes.SHA256()).public_bytes(Encoding.DER) for key in keys]


@cache
def _authority() -> x509.Certificate:
    name = certificates.named("authority")
    return certificates.builder(name, name, KEY.public_key(), days=1).sign(KEY, hashes.SHA256())


def read_answer(data: bytes) -> None:
    """Validate the node and CA certificates in a join reply. Only JoinFailed may be raised."""
    sound = _armoured("CERTIFICATE", _authority().public_bytes(Encoding.DER))
    token = tokens.Token("node-4", bytes(32), fingerprint_of(_authority()), is_tls=True)
    given = _armoured("CERTIFICATE", data)
    for reply in (
        admin_pb2.JoinReply(certificate=given, authority=sound),
        admin_pb2.JoinReply(certificate=given, authority=given),
    ):
        try:
            joining._check_reply(reply, token, KEY)
        except JoinFailed:
            continue


def answer_seeds() -> list[bytes]:
    """Return the node's certificate and the CA's."""
    own = certificates.leaf(_authority(), KEY, KEY.public_key(), "node-4", ["10.0.0.4"])
    return [each.public_bytes(Encoding.DER) for each in (own, _authority())]


def read_details(data: bytes) -> None:
    """Decode the details of a gRPC status. The result must be a TallyMQ error or None."""
    info = decode_details(data)
    assert info is None or isinstance(info.metadata["hint"], str)


def details_seeds() -> list[bytes]:
    """Return errors with and without a leader address."""
    refusals = Refused(Error.NOT_LEADER, "shard 0", "10.0.0.1:7070"), Refused(Error.TOKEN_UNKNOWN)
    return [to_status(each).SerializeToString() for each in refusals]
