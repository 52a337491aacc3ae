"""The one authorization decision. The permission of every operation asks `Authorizer.authorize`."""

import time
from collections.abc import Callable
from typing import NamedTuple

import structlog

from tallymq.proto.broker_logic.reserved_groups import REMOTING_SUFFIX, topic_of_reserved
from tallymq.service.config.addresses import is_public
from tallymq.service.config.settings import ServerSettings
from tallymq.service.core.access.policy import (
    CLUSTER,
    PERMISSIONS,
    UNRESOLVED,
    Action,
    Kind,
    Policy,
    Resource,
    is_outside_tenant,
    tenant_of,
)
from tallymq.service.core.access.revocation import OpenCalls
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.signals import Signal
from tallymq.txn.metadata import access, deletions
from tallymq.txn.metadata.tenant import tenant_subject
from tallymq.txn.model.access import AuthMode
from tallymq.txn.model.commands import ANY_PRINCIPAL
from tallymq.txn.model.draft import reading
from tallymq.txn.model.types import View

__all__ = ["CLUSTER", "SYSTEM", "UNRESOLVED", "Action", "Authorizer", "Principal", "Resource"]

log = structlog.get_logger("tallymq.service.core.access.authorizer")


class Principal(NamedTuple):
    """The caller, as a front authenticated it."""

    name: str = ""
    """A user's name, a certificate's common name or `jwt:SUBJECT`; empty for an anonymous caller."""
    is_public: bool = False
    """Whether it called from another host or through a proxy, or anonymously through a gateway beyond loopback."""
    source: str = ""
    """The client's host, without a port."""
    credential: str = ""
    """The ID of the access key, "jwt" or "certificate"; empty for an anonymous caller."""
    expires_ms: int = 0
    """When the credential expires, in Unix milliseconds; 0 for never."""
    issued_ms: int = 0
    """When its certificate was issued, in Unix milliseconds; 0 without one.

    A webhook gives its revision here, because older servers reject a principal with a new field.
    """

    def for_status(self) -> Principal:
        """Return the caller as if it were on this machine. Only the nodes' status may be authorized for that one.

        Probes and `node ok-to-stop` need the status before the cluster has its first key.
        """
        return self._replace(is_public=False)

    def over_mqtt(self) -> Principal:
        """Return the caller for whom the MQTT front has checked its grants on MQTT topics. No client can be it."""
        return self._replace(credential=MQTT_PREFIX + self.credential)

    def direct(self) -> Principal:
        """Undo `over_mqtt`."""
        return self._replace(credential=self.credential.removeprefix(MQTT_PREFIX))


MQTT_PREFIX = "mqtt:"
"""Marks the credential of `Principal.over_mqtt`. A new field would make older gateways reject every principal."""

SYSTEM = Principal("tallymq:node", credential="system")
"""A node's own controllers, which may do everything. No front sets this credential, so no client can be it."""

WEBHOOK_CREDENTIAL = "webhook"
"""The credential of a webhook that acts as its owner."""

_NOT_KEYS = frozenset({"", "jwt", "certificate"})
_FOR_OPERATORS = (Action.CHANGE_NODES, Action.FORCE_DECISION, Action.MANAGE_ACCESS)
_STATUS = (Action.DISCOVER, Action.DESCRIBE)
_STREAMS = (Action.CONSUME, Action.DECIDE)
_HOW_TO_GET_A_KEY = (
    "On a node's machine, `tallymq auth recover --data DIRECTORY` prints the administrator's key. With that key, run "
    "`tallymq auth enable`, and give each program a key and grants: see docs/runbooks/deployment.md."
)


class Authorizer:
    """Decides by the grants of `policy`.

    While the mode is off, only callers on other hosts need grants, and some actions are restricted to operators.
    """

    def __init__(
        self,
        operators: tuple[str, ...] = (),
        nodes_need_name: bool = False,
        has_peer_certificates: bool = False,
        is_revoked: Callable[[str, int], bool] = lambda _name, _issued_ms: False,
        *,
        trusts_network: bool = False,
    ) -> None:
        self._trusts_network = trusts_network
        """Whether callers on other hosts need no grants while the mode is off."""
        self.operators = operators
        """Names of the operators. If there are none, every caller is one."""
        self.nodes_need_name = nodes_need_name
        """Whether anonymous callers may not change the nodes or the access state even then."""
        self.has_peer_certificates = has_peer_certificates
        """If so, the same holds for the anonymous callers of a public gateway."""
        self.policy = Policy()
        """Replaced, never changed, when the access state changes."""
        self.is_revoked = is_revoked
        """Whether a client certificate of this name and issue time is a removed node's."""
        self.open_calls = OpenCalls()
        self.is_confirmed = True
        """Whether this node has learned the newest revision of the access state since it started."""
        self._is_level: Callable[[], bool] = lambda: False
        self._is_alone = False
        self._newest_revision = 0
        self._is_current = self._is_open = self._has_been_current = True
        self.on_denial = Signal[[Principal, str, Resource, str]]()
        """Gets the caller, action, resource and error name of each denial, for the audit log."""

    def refresh(self, view: View) -> None:
        """Rebuild the policy if the local replica of the metadata shard has a newer access state."""
        if access.state(reading(view)).revision > self.policy.revision:
            self.policy = Policy.read(view)
            self._update()
            self.open_calls.recheck()

    def await_confirmation(self, is_level: Callable[[], bool], *, is_alone: bool = False) -> None:
        """Hold back calls until `confirm` is called, or `is_level` says that the local replica has caught up.

        A node that `is_alone` has no leaders, so nothing can flow through a subscription or a check session. It accepts
        them by its stored policy until `peer_connected`, so that programs can start during an outage.
        """
        self.is_confirmed = self._has_been_current = False
        self._is_level, self._is_alone = is_level, is_alone
        self._update()

    def peer_connected(self) -> None:
        """End the streams that were accepted only because this node was alone."""
        if self._is_alone:
            self._is_alone = False
            self.open_calls.recheck()

    def confirm(self, revision: int) -> None:
        """Take note of the newest revision. Calls are held back for as long as the policy is older."""
        was_current = self._is_current
        self.is_confirmed, self._newest_revision = True, revision
        self._update()
        if was_current and not self._is_current:
            self.open_calls.recheck()

    def _update(self) -> None:
        self._is_current = self.is_confirmed and self.policy.revision >= self._newest_revision
        self._is_open = self._is_current and self.policy.mode is AuthMode.OFF
        self._has_been_current |= self._is_current

    def _confirm_if_level(self) -> None:
        if not self.is_confirmed and self._is_level():
            self.confirm(self.policy.revision)

    def has_started(self) -> bool:
        """Return whether the policy has been current since the node started."""
        self._confirm_if_level()
        return self._has_been_current

    def known_revision(self) -> int | None:
        """Return the newest revision that this node has heard of, or None if it has only its stored state."""
        return max(self.policy.revision, self._newest_revision) if self.is_confirmed else None

    def require_current(self) -> None:
        """Raise Refused NOT_LEADER, which clients retry, if the policy may be outdated."""
        self._confirm_if_level()
        if not self._is_current:
            raise Refused(Error.NOT_LEADER, "this node has yet to catch up with shard 0")

    def authorize(self, principal: Principal, action: Action, resource: Resource) -> None:
        """Raise Refused UNAUTHENTICATED, PERMISSION_DENIED or NOT_AN_OPERATOR unless the principal may do this."""
        is_trusted = self._trusts_network or not principal.is_public
        if self._is_open and is_trusted and not principal.credential and action not in _FOR_OPERATORS:
            return
        if not self._is_current and principal.credential != SYSTEM.credential and action is not Action.JOIN:
            # A node that starts without a quorum still describes itself, by the policy that it has stored.
            is_harmless = not self.is_confirmed and (action in _STATUS or (self._is_alone and action in _STREAMS))
            if not is_harmless or not self.allows(principal, action, resource):
                self.require_current()
        denial = self.denial(principal, action, resource)
        if denial is not None:
            self.on_denial(principal.direct(), action.name.lower(), resource, denial.name)
            raise denial
        if self.policy.mode is AuthMode.AUDIT_ONLY and (missing := self.missing_grant(principal, action, resource)):
            self.on_denial(principal.direct(), action.name.lower(), resource, "WOULD_BE_DENIED")
            self._would_deny(principal, action, resource, missing)

    def authorize_found(self, principal: Principal, action: Action, resource: Resource, unknown: Refused) -> None:
        """Like `authorize`, for what a lookup by ID has found. A caller that may not see it gets `unknown`."""
        try:
            self.authorize(principal, action, resource)
        except Refused as refused:
            if refused.name == Error.PERMISSION_DENIED and not self.allows(principal, Action.DESCRIBE, resource):
                raise unknown from None
            raise

    def owner_of_decisions(self, principal: Principal, group: str) -> str:
        """Return whose transactions the decisions of an authorized caller may apply to.

        Once authorization is on, a grant covers all the group's transactions. Otherwise callers have only their own.
        """
        if self.policy.mode and self.policy.allows(principal.name, Action.DECIDE, Resource("producer_group", group)):
            return ANY_PRINCIPAL
        if principal.name == ANY_PRINCIPAL:
            raise Refused(Error.UNAUTHENTICATED)
        return principal.name

    def user_id(self, principal: Principal, view: View) -> int:
        """Return what tells an authorized caller from earlier holders of its name. `view` is the metadata shard's.

        It is 0 for the first holder of a certificate's or token's name, and for a user from before there were such IDs.
        """
        if found := self.policy.find_key(principal.credential.removeprefix(MQTT_PREFIX)):
            return self.policy.users[found[0]].id
        return deletions.id_of_name(reading(view), tenant_subject(principal.name), principal.name)

    def needs_identity(self, principal: Principal) -> bool:
        """Return whether an anonymous caller from the principal's host gets at most the nodes' status."""
        return self.policy.mode is AuthMode.ENFORCING or self._is_distrusted(principal)

    def _is_distrusted(self, principal: Principal) -> bool:
        return self.policy.mode is AuthMode.OFF and principal.is_public and not self._trusts_network

    def shows(self, principal: Principal, kind: Kind, name: str = "") -> bool:
        """Return whether a list or a status may tell the principal of a resource."""
        return self.allows(principal, Action.DESCRIBE, Resource(kind, name))

    def allows(self, principal: Principal, action: Action, resource: Resource) -> bool:
        """Return what `authorize` would decide, without recording a denial."""
        return self.denial(principal, action, resource) is None

    def denial(self, principal: Principal, action: Action, resource: Resource) -> Refused | None:
        """Return the error that `authorize` raises in the current mode, or None."""
        if principal.credential == SYSTEM.credential or action is Action.JOIN:
            return None
        if lapse := self._lapse(principal):
            return Refused(Error.UNAUTHENTICATED, lapse)
        if principal.name in self.policy.suspended:
            return suspended(principal.name)
        mode = self.policy.mode
        if mode is AuthMode.ENFORCING or (mode is AuthMode.AUDIT_ONLY and action is Action.MANAGE_ACCESS):
            return self.missing_grant(principal, action, resource)
        if self._is_distrusted(principal) and (denial := self._denial_of_other_host(principal, action, resource)):
            return denial
        if action not in _FOR_OPERATORS or self.policy.allows(principal.name, action, resource):
            return None
        return self._not_an_operator(principal, action)

    def missing_grant(self, principal: Principal, action: Action, resource: Resource) -> Refused | None:
        """Return the error for a call that the grants do not allow, whatever the mode, or None."""
        if principal.credential == SYSTEM.credential or action is Action.JOIN:
            return None
        if not principal.name:
            return Refused(Error.UNAUTHENTICATED, "the request has none")
        if self.policy.allows(principal.name, action, resource):
            return None
        is_over_mqtt = principal.credential.startswith(MQTT_PREFIX)
        if is_over_mqtt and self.policy.allows_over_mqtt(principal.name, action, resource):
            return None
        if action is Action.DECIDE and (topic := topic_of_reserved(resource.name)):
            action, resource = Action.PUBLISH, Resource("topic", topic)
        detail = f"{principal.name} lacks {PERMISSIONS[action][0]} on {_text(resource)}"
        if is_outside_tenant(principal.name, resource):
            tenant = tenant_of(principal.name)
            hint = f"No grant can allow it: a principal of {tenant} uses only names that begin with {tenant}/."
            return Refused(Error.PERMISSION_DENIED, detail, hint=hint)
        return Refused(Error.PERMISSION_DENIED, detail)

    def _denial_of_other_host(self, principal: Principal, action: Action, resource: Resource) -> Refused | None:
        """While the mode is off: hold a caller to its grants, so that a forgotten `auth enable` opens nothing."""
        if not principal.name:
            message = "A client on another host or behind a proxy needs an access key."
            return Refused(Error.UNAUTHENTICATED, message=message, hint=_HOW_TO_GET_A_KEY)
        # The operator has chosen the holders of certificates, and an administrator could grant itself anything.
        is_certified = principal.direct().credential == "certificate"
        if is_certified or self.policy.allows(principal.name, Action.MANAGE_ACCESS, CLUSTER):
            return None
        return self.missing_grant(principal, action, resource)

    def _lapse(self, principal: Principal) -> str:
        """Return why the credential that a front accepted is no longer valid, or "" if it still is.

        The caller has proved that it holds the credential, so it may learn the reason.
        """
        credential = principal.credential
        if principal.expires_ms and principal.expires_ms <= time.time() * 1_000:
            is_token = principal.direct().credential == "jwt"
            return "the token has expired" if is_token else "the access key has expired"
        if credential == WEBHOOK_CREDENTIAL:
            # Its worker learns of the owner's deletion only with a heartbeat, when the name may be in use again.
            is_orphan = 0 < principal.issued_ms < self.policy.deleted_at.get(principal.name, 0)
            return "the webhook's owner was deleted" if is_orphan else ""
        if credential in _NOT_KEYS:
            is_revoked = credential == "certificate" and self.is_revoked(principal.name, principal.issued_ms)
            return "the certificate was revoked" if is_revoked else ""
        found = self.policy.find_key(credential)
        if found is None and credential.startswith(MQTT_PREFIX):
            return self._lapse(principal.direct())
        return "" if found and found[0] == principal.name else "the access key was deleted"

    def _not_an_operator(self, principal: Principal, action: Action) -> Refused | None:
        if self.operators and principal.name not in self.operators:
            caller = principal.name or "a client without an access key or a certificate"
            return Refused(Error.NOT_AN_OPERATOR, f"{caller} is not in `operators`")
        needs_name = self.nodes_need_name or (self.has_peer_certificates and principal.is_public)
        if action is not Action.FORCE_DECISION and needs_name and not principal.name:
            return Refused(Error.NOT_AN_OPERATOR, "a client without an access key or a certificate")
        return None

    def _would_deny(self, principal: Principal, action: Action, resource: Resource, error: Refused) -> None:
        """In audit-only mode: log a call that enforcing mode would deny, once per policy."""
        if self.policy.is_first_report(principal.name, action, resource):
            log.warning(
                "would be denied",
                principal=principal.name,
                source=principal.source,
                action=action.name.lower(),
                resource=_text(resource),
                error=error.name,
            )


def suspended(name: str) -> Refused:
    """Return the error for any call of a suspended principal."""
    hint = "An administrator can lift the suspension with `tallymq user resume`."
    return Refused(Error.UNAUTHENTICATED, message=f"The user {name} is suspended.", hint=hint)


def _text(resource: Resource) -> str:
    kind = resource.kind.replace("_", " ")
    if resource.kind == "cluster":
        return "the cluster"
    name = resource.name.removesuffix(REMOTING_SUFFIX)
    return {"": f"every {kind}", UNRESOLVED: f"the {kind}"}.get(name, f"{kind} {name}")


def build_authorizer(settings: ServerSettings, is_revoked: Callable[[str, int], bool]) -> Authorizer:
    """Return the authorizer of a node."""
    if settings.operators and not settings.client_certificate_required:
        log.warning("no client can be an operator: `operators` needs `client_ca` and `client_certificate_required`")
    return Authorizer(
        settings.operators,
        nodes_need_name(settings),
        settings.peer_certificate is not None,
        is_revoked,
        # With `client_certificate_required`, only hosts that the operator has chosen can connect.
        trusts_network=settings.insecure or settings.client_certificate_required,
    )


def nodes_need_name(settings: ServerSettings) -> bool:
    """Return whether peers authenticate with certificates and clients can connect from other hosts.

    An anonymous client may then not change the nodes: it could obtain a node certificate that way.
    """
    return settings.peer_certificate is not None and is_public(settings)
