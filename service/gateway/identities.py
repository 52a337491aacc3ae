"""How the clients of a gateway get their principals: a node verifies credentials, and believes only some gateways."""

import hashlib
import time

from tallymq.service.auth.certificates import MAKE_CERTIFICATE
from tallymq.service.core.access.authorizer import MQTT_PREFIX, SYSTEM, Principal
from tallymq.service.core.bounded import Bounded
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.identity.authenticator import Signature, is_access_key
from tallymq.service.core.identity.verifier import Verifier
from tallymq.service.core.operations.calls import Calls
from tallymq.service.gateway.admission import ClientRules

CACHED_S = 2.0
"""The cache delays no revocation: the nodes check on every call that a key still exists and a token has not expired."""
CACHED_MAX = 10_000
SOURCE_LENGTH_MAX = 64


class RemoteVerifier:
    """A gateway's stand-in for `Verifier`."""

    def __init__(self, call: Calls, *, has_certificate: bool) -> None:
        self._call = call
        self._has_certificate = has_certificate
        self._cache = Bounded[tuple[bytes, str, bool, bool], tuple[float, Principal | None]](CACHED_MAX)

    async def verify(self, credential: str, source: str, is_protected: bool, is_only: bool) -> Principal | None:
        """See `Verifier.verify`. Without a certificate the link may be plaintext, so no credential is passed on."""
        if not self._has_certificate:
            if is_access_key(credential) or Signature.of(credential):
                message = "This gateway cannot identify clients, because it has no certificate."
                raise Refused(Error.UNAUTHENTICATED, message=message, hint=f"Connect to a node, or {MAKE_CERTIFICATE}.")
            return None
        key = (hashlib.sha256(credential.encode()).digest(), source, is_protected, is_only)
        until_s, principal = self._cache.get(key) or (0.0, None)
        if time.monotonic() >= until_s:
            try:
                principal = await self._call(Verifier.verify, credential, source, is_protected, is_only)
            except Refused as error:
                # The client's request has not begun, whatever became of this one.
                raise error if error.row.definite else Refused(Error.NOT_READY, "no node has answered") from None
            self._cache.put(key, (time.monotonic() + CACHED_S, principal))
        return principal


def accepted(asserted: Principal, clients: ClientRules, *, has_certificate: bool) -> Principal:
    """On a node: return the principal that a gateway names if it may name it, and otherwise an anonymous one."""
    is_certified = asserted.credential.removeprefix(MQTT_PREFIX) in ("", "certificate")
    may_name = clients.requires_certificate if is_certified else asserted.credential != SYSTEM.credential
    if has_certificate and may_name:
        return asserted
    # Only the gateway sees that a request came through a proxy. Even a gateway without a certificate may say so.
    is_public = clients.is_public or asserted.is_public
    return Principal(is_public=is_public, source=asserted.source[:SOURCE_LENGTH_MAX] if has_certificate else "")
