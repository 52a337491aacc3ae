"""Validates the URLs and secrets of webhooks. Both may hold credentials, so no error repeats them."""

import base64
import hashlib
from contextlib import suppress

from yarl import URL

from tallymq.proto.broker_logic.validation import check_text
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.identity.secrets import Secrets
from tallymq.txn.model.webhook import WebhookSecret

URL_BYTES_MAX = 2_048
SECRET_BYTES_MIN, SECRET_BYTES_MAX = 24, 64


def target_of(url: str) -> tuple[str, int]:
    """Return the host and the port, as the HTTP client's own parser reads them. Raises Refused."""
    check_text(url, 1, URL_BYTES_MAX, "url")
    if not url.isprintable() or " " in url or "\\" in url:
        raise Refused(Error.INVALID_WEBHOOK_URL, "it has a space, a backslash or a control character")
    with suppress(ValueError):
        parsed = URL(url)
        if parsed.scheme not in ("http", "https"):
            raise Refused(Error.INVALID_WEBHOOK_URL, "it does not begin with https:// or http://")
        if parsed.raw_user is not None or parsed.raw_password is not None:
            raise Refused(Error.INVALID_WEBHOOK_URL, "it has a user or a password")
        if parsed.raw_host and parsed.port and parsed.raw_host.encode("idna"):
            return parsed.raw_host, parsed.port
    raise Refused(Error.INVALID_WEBHOOK_URL, "its host or port is not valid")


def origin_of(url: str) -> str:
    """Return a valid URL without its path and query."""
    return str(URL(url).origin())


def stored_secret(secrets: Secrets, identifier: str, secret: str) -> WebhookSecret:
    """Return a secret for storage, encrypted if this node has a `secrets_key`. Raises Refused."""
    digest = hashlib.sha256(_key(secret)).digest()
    if secrets.has_key:
        return WebhookSecret(digest, secrets.seal(f"webhook {identifier}", secret.strip()), is_sealed=True)
    return WebhookSecret(digest, secret.strip().encode())


def signing_key(secrets: Secrets, identifier: str, stored: WebhookSecret) -> bytes:
    """Return the HMAC key of a stored secret; nothing if there is none, or this node cannot decrypt it."""
    secret = secrets.unseal(f"webhook {identifier}", stored.value) if stored.is_sealed else stored.value
    return _key(secret.decode()) if secret else b""


def _key(secret: str) -> bytes:
    with suppress(ValueError):
        key = base64.b64decode(secret.strip().removeprefix("whsec_"), validate=True)
        if SECRET_BYTES_MIN <= len(key) <= SECRET_BYTES_MAX:
            return key
    raise Refused(Error.INVALID_WEBHOOK_SECRET)
