"""Checks access keys against a node's replica of the metadata shard, and JWTs against the configured issuer."""

import asyncio
import hmac
import time
from typing import TYPE_CHECKING

import structlog

from tallymq.proto.access_keys import digest_of
from tallymq.service.config.settings import ServerSettings
from tallymq.service.core.access.authorizer import MQTT_PREFIX, Authorizer, Principal, Resource
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.identity.authenticator import Signature, check_protected, is_access_key
from tallymq.service.core.identity.secrets import Secrets
from tallymq.service.core.queries.watching import LEADER_REPLY_S_MAX, catch_up_with_leader
from tallymq.service.core.signals import Signal
from tallymq.txn.model.access import AccessKey, AuthMode

if TYPE_CHECKING:
    # Not at run time: PyJWT is loaded only if an issuer is configured.
    from tallymq.service.core.identity.tokens import Tokens

_NO_DIGEST = bytes(32)

log = structlog.get_logger("tallymq.service.core.identity")


def open_tokens(settings: ServerSettings) -> Tokens | None:
    """Return the verifier of the configured issuer's JWTs, if there is one. Raises SettingsError."""
    if not settings.jwt_issuer:
        return None
    from tallymq.service.core.identity.tokens import Tokens

    return Tokens(settings)


class Verifier:
    """The verifier of one node. `tokens` is None if no issuer is configured."""

    def __init__(self, cluster: Cluster, authorizer: Authorizer, tokens: Tokens | None, secrets: Secrets) -> None:
        self._cluster = cluster
        self._authorizer = authorizer
        self._tokens = tokens
        self._secrets = secrets
        self._unreadable: set[str] = set()
        """The keys whose secrets were logged as undecryptable."""
        self.expiring_login = Signal[[Principal]]()
        """Gets the holder of each valid credential that has an expiry, also from the console and gateways."""
        self._catching_up: asyncio.Task[bool] | None = None

    def start(self) -> None:
        """Start the background work."""
        if self._tokens is not None:
            self._tokens.start()

    def stop(self) -> None:
        """Cancel the background work."""
        if self._catching_up is not None:
            self._catching_up.cancel()
        if self._tokens is not None:
            self._tokens.stop()

    async def verify(self, credential: str, source: str, is_protected: bool, is_only: bool) -> Principal | None:
        """Return who has this access key, signature or JWT, or None for a JWT that is not meant for this cluster.

        `is_protected`: it came over TLS or loopback. `is_only`: the caller has nothing else to identify it. Raises
        Refused UNAUTHENTICATED, or a retryable error if this node cannot tell now.
        """
        try:
            principal = await self._verify(credential, source, is_protected, is_only)
        except Refused as error:
            if error.name == Error.UNAUTHENTICATED:
                self._note_failure(credential, source)
            raise
        if principal is not None and principal.expires_ms:
            self.expiring_login(principal)
        return principal

    def _note_failure(self, credential: str, source: str) -> None:
        """Report a failed login. Of the credential, only the ID of an existing key may reach the audit log."""
        if signature := Signature.of(credential):
            credential = signature.key_id
        found = self._authorizer.policy.find_key(credential.partition(":")[0])
        user, key_id = (found[0], found[1].id) if found else ("", "" if is_access_key(credential) else "jwt")
        caller = Principal(source=source, credential=key_id)
        self._authorizer.on_denial(caller, "login", Resource("user", user), Error.UNAUTHENTICATED)

    async def _verify(self, credential: str, source: str, is_protected: bool, is_only: bool) -> Principal | None:
        if signature := Signature.of(credential):
            return self._signer_of(signature, source) or await self._signer_after_catching_up(signature, source)
        if is_access_key(credential):
            check_protected(is_protected)
            return self._user_of(credential, source) or await self._user_after_catching_up(credential, source)
        principal = await self._tokens.verify(credential, source, is_protected) if self._tokens else None
        if principal is None and is_only and self._authorizer.policy.mode is AuthMode.ENFORCING:
            # The call would fail as an anonymous one anyway, but without saying why.
            raise Refused(Error.UNAUTHENTICATED, "the token's `iss` is not this node's `jwt_issuer`")
        return principal

    async def wait_for_key(self, principal: Principal) -> None:
        """Before a forwarded call: catch up if another node has accepted a key that this one does not know."""
        key_id = principal.credential.removeprefix(MQTT_PREFIX)
        if is_access_key(key_id) and self._authorizer.policy.find_key(key_id) is None:
            await self._catch_up()

    def _user_of(self, credential: str, source: str) -> Principal | None:
        """Take the same steps for an unknown key as for a wrong secret."""
        key_id, _, secret = credential.partition(":")
        found = self._authorizer.policy.find_key(key_id)
        is_right = hmac.compare_digest(digest_of(secret), found[1].digest if found else _NO_DIGEST)
        return _holder_of(*found, source) if found and is_right else None

    async def _user_after_catching_up(self, credential: str, source: str) -> Principal:
        """The key may just have been created."""
        await self._catch_up()
        if principal := self._user_of(credential, source):
            return principal
        raise Refused(Error.UNAUTHENTICATED, "the access key is unknown or its secret is wrong")

    def _signer_of(self, signature: Signature, source: str) -> Principal | None:
        found = self._authorizer.policy.find_key(signature.key_id)
        secret = found and self._secrets.unseal(signature.key_id, found[1].sealed_secret)
        expected = hmac.digest(secret or _NO_DIGEST, signature.content, "sha1").hex()
        is_right = hmac.compare_digest(expected.encode(), signature.digest.lower().encode())
        if found and found[1].sealed_secret and not secret and signature.key_id not in self._unreadable:
            self._unreadable.add(signature.key_id)
            log.error("this node's secrets_key does not decrypt a signing secret", key_id=signature.key_id)
        return _holder_of(*found, source) if found and secret and is_right else None

    async def _signer_after_catching_up(self, signature: Signature, source: str) -> Principal:
        await self._catch_up()
        if principal := self._signer_of(signature, source):
            return principal
        detail = "the access key is unknown, was created without --signing, or its secret is wrong"
        raise Refused(Error.UNAUTHENTICATED, detail)

    async def _catch_up(self) -> None:
        """Return once the policy has all changes from before this call. Callers share one query at a time."""
        if self._catching_up is not None and not self._catching_up.done():
            await asyncio.wait([self._catching_up])
        if self._catching_up is None or self._catching_up.done():
            self._catching_up = asyncio.create_task(self._ask_leader())
        asking = self._catching_up
        await asyncio.wait([asking])
        if asking.cancelled() or not asking.result():
            message = "The access key cannot be checked until this node has caught up with the metadata shard."
            raise Refused(Error.METADATA_BEHIND, message=message)

    async def _ask_leader(self) -> bool:
        metadata = self._cluster.metadata
        if not metadata.is_leader:
            return await catch_up_with_leader(self._cluster, metadata)
        try:
            async with asyncio.timeout(LEADER_REPLY_S_MAX):
                await self._cluster.catch_up(metadata)
        except Refused, TimeoutError:
            return False
        return True


def _holder_of(name: str, key: AccessKey, source: str) -> Principal:
    """Return the principal of a caller that has proved a key. Only such a caller learns that the key has expired."""
    if key.expires_ms and key.expires_ms <= time.time() * 1_000:
        raise Refused(Error.UNAUTHENTICATED, "the access key has expired")
    return Principal(name, source=source, credential=key.id, expires_ms=key.expires_ms)
