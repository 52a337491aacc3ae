"""Targets that read what a machine that joins says, and what it is answered by whoever that is."""

from __future__ import annotations

import base64
from functools import cache

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from tallymq.proto import admin_pb2, certificates
from tallymq.service.auth import tokens
from tallymq.service.auth.authority import RequestUnusable, SigningRequest, fingerprint_of
from tallymq.service.bootstrap import joining
from tallymq.service.bootstrap.calls import JoinFailed, decode_details
from tallymq.service.core.errors import Refused
from tallymq.service.fronts.grpc.status import to_status

KEY = ec.derive_private_key(12_345, ec.SECP256R1())
"""Of the machine, and of the cluster's authority: nobody here has a secret."""


def _armoured(kind: str, encoded: bytes) -> str:
    """Return a file in PEM, so that what is found are not faults of its base64."""
    return f"-----BEGIN {kind}-----\n{base64.encodebytes(encoded).decode()}-----END {kind}-----\n"


def read_token(data: bytes) -> None:
    """The line that lets a machine in: refused, or the very line that was shown."""
    try:
        text = data.decode()
        assert tokens.parse(text).text == text.strip()
    except (UnicodeDecodeError, tokens.TokenUnreadable):
        return


def token_seeds() -> list[bytes]:
    """Of clusters with TLS, without it for clients, and without an authority."""
    secret, authority = bytes(range(32)), bytes(range(100, 132))
    known = [(authority, True), (authority, False), (b"", False)]
    return [tokens.Token("node-4", secret, pin, is_tls=is_tls).text.encode() for pin, is_tls in known]


def read_signing_request(data: bytes) -> None:
    """What a new machine asks to have signed: refused, or of a name and a key."""
    for pem in (data, _armoured("CERTIFICATE REQUEST", data).encode()):
        try:
            assert len(SigningRequest.parse(pem).key_digest) == 32
        except RequestUnusable:
            continue


def signing_request_seeds() -> list[bytes]:
    """By a key that this version signs, and by one that it does not."""
    builder = x509.CertificateSigningRequestBuilder().subject_name(certificates.named("node-4"))
    keys = (KEY, ec.derive_private_key(12_345, ec.SECP384R1()))
    return [builder.sign(key, hashes.SHA256()).public_bytes(Encoding.DER) for key in keys]


@cache
def _authority() -> x509.Certificate:
    name = certificates.named("authority")
    return certificates.builder(name, name, KEY.public_key(), days=1).sign(KEY, hashes.SHA256())


def read_answer(data: bytes) -> None:
    """The certificates that a machine is answered with, its own and its authority's: refused, or meant for it."""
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
    """The machine's own, and the authority's."""
    own = certificates.leaf(_authority(), KEY, KEY.public_key(), "node-4", ["10.0.0.4"])
    return [each.public_bytes(Encoding.DER) for each in (own, _authority())]


def read_details(data: bytes) -> None:
    """What a status says beside its text: a refusal of ours, or nothing."""
    info = decode_details(data)
    assert info is None or isinstance(info.metadata["hint"], str)


def details_seeds() -> list[bytes]:
    """With the address of a leader, and without."""
    refusals = Refused("NOT_LEADER", "shard 0", "10.0.0.1:7070"), Refused("TOKEN_UNKNOWN")
    return [to_status(each).SerializeToString() for each in refusals]
