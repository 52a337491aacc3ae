"""Identifies the caller of each request. A signature has no time or nonce, so none may vouch for the next request."""

from __future__ import annotations

import base64
from collections import OrderedDict
from collections.abc import Mapping
from time import monotonic

from tallymq.proto.credentials import KEY_ID
from tallymq.service.core.access import Principal
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.identity.authenticator import Caller, Signature, certified_principal
from tallymq.service.features.remoting.front.client import Client
from tallymq.service.features.remoting.front.frames import GO, Header

SIGNERS_MAX = 10_000
SIGNER_S = 120.0
"""How long a host is remembered to have a key. A client asks for its routes every 30 s."""


def signed_content(fields: Mapping[str, str], body: bytes, language: str) -> bytes:
    """Return what a signature covers: the other fields' values in the order of their names, and the body."""
    unsigned = ("Signature", "SecurityToken") if language == GO else ("Signature",)
    return "".join([fields[name] for name in sorted(fields) if name not in unsigned]).encode() + body


class Signatures:
    """With `needs_identity`, a caller must have a certificate or a signature."""

    def __init__(self, core: Core, *, needs_identity: bool) -> None:
        self._core = core
        self._needs_identity = needs_identity
        self._signers = OrderedDict[tuple[str, str], tuple[str, float]]()
        """The user and the time of the last valid signature, by host and key."""

    async def identify(self, caller: Caller, header: Header, body: bytes) -> Principal:
        """Return the principal. As on the other fronts, a key that is not TallyMQ's is ignored. Raises Refused."""
        fields = header.fields or {}
        key_id = fields.get("AccessKey", "")
        if not key_id or not KEY_ID.fullmatch(key_id):
            principal = certified_principal(caller)
            if not principal.name:
                if self._needs_identity:
                    raise Refused(Error.UNAUTHENTICATED, "this port needs an access key or a client certificate")
                await self._core.standing.admit(principal)
            return principal
        signature = Signature(
            key_id, _digest(fields.get("Signature", "")), signed_content(fields, body, header.language)
        )
        principal = await self._core.authenticator.authenticate_signed(caller, signature)
        self._signers[caller.source, key_id] = principal.name, monotonic()
        self._signers.move_to_end((caller.source, key_id))
        if len(self._signers) > SIGNERS_MAX:
            self._signers.popitem(last=False)
        return principal

    def known_name(self, client: Client, header: Header) -> str | None:
        """Return in whose name a large body may be read before its signature can be checked, or None if in nobody's.

        A client's first send may open a new connection. It has then just signed a request for its route on another.
        """
        principal = client.principal or certified_principal(client.caller)
        if principal.name:
            return principal.name
        name, signed_s = self._signers.get((client.caller.source, (header.fields or {}).get("AccessKey", "")), ("", 0))
        if name and monotonic() < signed_s + SIGNER_S:
            return name
        return None if self._needs_identity or self._core.standing.turns_away(principal) else ""


def _digest(text: str) -> str:
    try:
        return base64.b64decode(text[:64], validate=True).hex()
    except ValueError:
        return ""
