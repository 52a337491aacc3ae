"""Identifies the caller of each request. A signature has no time or nonce, so none may vouch for the next request."""

import base64
from collections.abc import Mapping

from tallymq.proto.credentials import KEY_ID
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.identity.authenticator import Caller, Signature, certified_principal
from tallymq.service.core.shares.pool import Shares
from tallymq.service.features.remoting.front.client import Client
from tallymq.service.features.remoting.front.frames import GO, Header

UNVERIFIED_BYTES_MAX = 32 << 20
"""Large bodies of connections that have yet to show a valid signature."""
_NO_IDENTITY = "this port needs an access key or a client certificate"


def signed_content(fields: Mapping[str, str], body: bytes, language: str) -> bytes:
    """Return what a signature covers: the other fields' values in the order of their names, and the body."""
    unsigned = ("Signature", "SecurityToken") if language == GO else ("Signature",)
    return "".join([fields[name] for name in sorted(fields) if name not in unsigned]).encode() + body


class Signatures:
    """With `needs_identity`, a caller must have a certificate or a signature."""

    def __init__(self, core: Core, *, needs_identity: bool) -> None:
        self._core = core
        self._needs_identity = needs_identity
        self._unverified = core.pools.get(
            "remoting_unverified", UNVERIFIED_BYTES_MAX, "bytes of first requests", takes_memory=True
        )

    async def identify(self, caller: Caller, header: Header, body: bytes) -> Principal:
        """Return the principal. As on the other fronts, a key that is not TallyMQ's is ignored. Raises Refused."""
        fields = header.fields or {}
        key_id = fields.get("AccessKey", "")
        if not key_id or not KEY_ID.fullmatch(key_id):
            principal = certified_principal(caller)
            if not principal.name:
                if self._needs_identity:
                    raise Refused(Error.UNAUTHENTICATED, _NO_IDENTITY)
                await self._core.standing.admit(principal)
            return principal
        signature = Signature(
            key_id, _digest(fields.get("Signature", "")), signed_content(fields, body, header.language)
        )
        return await self._core.authenticator.authenticate_signed(caller, signature)

    def budget_for(self, client: Client, header: Header) -> tuple[Shares, str]:
        """Return the pool and the name under which a large body is read. Raises Refused.

        A signature covers the body, so it cannot be checked earlier. A connection's first request therefore uses a
        small pool of its own, and no user's share.
        """
        principal = client.principal or certified_principal(client.caller)
        if not principal.name:
            if KEY_ID.fullmatch((header.fields or {}).get("AccessKey", "")):
                return self._unverified, ""
            if self._needs_identity or self._core.standing.turns_away(principal):
                raise Refused(Error.UNAUTHENTICATED, _NO_IDENTITY)
        return self._core.pools.request_bytes, principal.name


def _digest(text: str) -> str:
    try:
        return base64.b64decode(text[:64], validate=True).hex()
    except ValueError:
        return ""
