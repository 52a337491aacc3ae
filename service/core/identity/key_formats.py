"""Reads an issuer's public keys from a JWKS, a single JWK, or PEM public keys and certificates."""

import json
import re
from collections.abc import Iterator
from typing import Any, NamedTuple

import jwt
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa
from cryptography.hazmat.primitives.serialization import load_pem_public_key

from tallymq.proto.config_text import trimmed
from tallymq.proto.utf8 import NotUtf8, utf8_text

BYTES_MAX = 1 << 20
KEYS_MAX = 64
RSA_BITS_MIN = 2_048

_RSA = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512")
_BY_CURVE = {"secp256r1": ("ES256",), "secp384r1": ("ES384",), "secp521r1": ("ES512",)}
_READ_AS = {"RSA": "RS256", "EC": "ES256", "OKP": "EdDSA"}
"""For each type of JWK, an algorithm whose parser reads it."""
_PEM = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----([^-]*)(-----END \1-----)?")
_PRIVATE = "it holds a private key; give only the public one"


class KeysUnusable(ValueError):
    """The text says why, and quotes nothing of the keys."""


class IssuerKey(NamedTuple):
    """A public key, and the algorithms that it may verify. `id` is empty if it has none."""

    id: str
    key: Any
    algorithms: tuple[str, ...]


def text_of(content: bytes, name: str = "it") -> str:
    """Return the text of a file or a reply. Raises KeysUnusable."""
    try:
        return utf8_text(content, name)
    except NotUtf8 as error:
        raise KeysUnusable(str(error)) from None


def parse_keys(content: bytes) -> list[IssuerKey]:
    """Return the signature keys. Symmetric, weak and damaged ones have no algorithms. Raises KeysUnusable."""
    if len(content) > BYTES_MAX:
        raise KeysUnusable(f"it is larger than {BYTES_MAX >> 20} MiB")
    text = trimmed(text_of(content))
    if not text:
        raise KeysUnusable("it is empty")
    is_pem = "-----BEGIN " in text and not text.startswith(("{", "["))
    keys = list(_from_pem(text) if is_pem else _from_json(text))
    if not any(key.algorithms for key in keys):
        raise KeysUnusable(f"it has no public signature key: RSA of {RSA_BITS_MIN} bits or more, ECDSA or EdDSA")
    if len(keys) > KEYS_MAX:
        raise KeysUnusable(f"it has more than {KEYS_MAX} keys")
    return keys


def _from_pem(text: str) -> Iterator[IssuerKey]:
    for number, (label, body, end) in enumerate(_PEM.findall(text), start=1):
        if "PRIVATE" in label:
            raise KeysUnusable(_PRIVATE)
        # A key that was copied from JSON has escaped line ends.
        body = re.sub(r"\\[nr]|\s", "", body)
        pem = f"-----BEGIN {label}-----\n{body}\n{end}\n".encode(errors="replace")
        try:
            key = x509.load_pem_x509_certificate(pem).public_key() if "CERT" in label else load_pem_public_key(pem)
        except ValueError, UnsupportedAlgorithm:
            raise KeysUnusable(f"PEM block {number} is not a complete public key or certificate") from None
        yield IssuerKey("", key, _algorithms(key))


def _from_json(text: str) -> Iterator[IssuerKey]:
    try:
        document = json.loads(text)
    except json.JSONDecodeError as error:
        raise KeysUnusable(f"it is neither PEM nor JSON (line {error.lineno}: {error.msg})") from None
    except ValueError, RecursionError:
        raise KeysUnusable("a value is too long or too deeply nested") from None
    if isinstance(document, dict) and "jwks_uri" in document:
        raise KeysUnusable("it is a discovery document; use the URL in its jwks_uri")
    entries = document.get("keys", [document]) if isinstance(document, dict) else document
    for entry in entries if isinstance(entries, list) else ():
        if not isinstance(entry, dict) or entry.get("use", "sig") != "sig":
            continue
        if "d" in entry:
            raise KeysUnusable(_PRIVATE)
        try:
            key = jwt.PyJWK(entry, _READ_AS[entry["kty"]]).key
        except jwt.PyJWTError, ValueError, TypeError, LookupError:
            # RFC 7517 says to ignore keys that are not understood.
            key = None
        algorithms = tuple(each for each in _algorithms(key) if entry.get("alg", each) == each)
        yield IssuerKey(str(entry.get("kid") or ""), key, algorithms)


def _algorithms(key: object) -> tuple[str, ...]:
    """The key decides the algorithms, never a token."""
    if isinstance(key, rsa.RSAPublicKey):
        return _RSA if key.key_size >= RSA_BITS_MIN else ()
    if isinstance(key, ec.EllipticCurvePublicKey):
        return _BY_CURVE.get(key.curve.name, ())
    return ("EdDSA",) if isinstance(key, ed25519.Ed25519PublicKey | ed448.Ed448PublicKey) else ()
