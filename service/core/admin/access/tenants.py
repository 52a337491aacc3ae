"""Create, describe and delete tenants, and set the quotas of tenants and users."""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain

from tallymq.proto.broker_logic.quotas import TOPICS_MAX, Account, check_quotas, subject_of_tenant
from tallymq.proto.broker_logic.validation import PRINCIPAL_BYTES_MAX, check_text
from tallymq.service.core.access.authorizer import Action, Authorizer, Principal, Resource
from tallymq.service.core.access.policy import MQTT_TOPIC
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused, from_outcome
from tallymq.service.core.queries.replica_queries import group_pages
from tallymq.service.core.queries.watching import poll_until
from tallymq.service.core.quotas.accounts import Accounts
from tallymq.txn.metadata import mirror, webhook
from tallymq.txn.metadata.tenant import defaults, tenant_subject
from tallymq.txn.model.access import Grant
from tallymq.txn.model.commands import DeleteTenant, PutDefaultQuotas, PutQuotas
from tallymq.txn.model.draft import reading
from tallymq.txn.model.outcomes import Rejection
from tallymq.txn.model.types import Quotas
from tallymq.txn.queries import quotas as queries


@dataclass(frozen=True)
class TenantStatus:
    """A tenant, its users that have quotas, and the principals that administer it."""

    tenant: Account
    users: list[Account]
    administrators: list[str]


class TenantAdmin:
    """Tenant and quota use cases. `changes` maps fields of `Quotas` to their new values."""

    def __init__(self, cluster: Cluster, authorizer: Authorizer) -> None:
        self.accounts = Accounts(cluster)
        self._cluster = cluster
        self._authorizer = authorizer

    async def create_tenant(self, principal: Principal, name: str, changes: dict[str, int]) -> Account:
        """Create a tenant, which owns the names with its prefix, also existing ones. A repeat changes nothing."""
        return await self._put(subject_of_tenant(name), changes, create=True)

    async def update_tenant(self, principal: Principal, name: str, changes: dict[str, int]) -> Account:
        """Change a tenant's quotas."""
        return await self._put(subject_of_tenant(name), changes)

    async def delete_tenant(self, principal: Principal, name: str) -> None:
        """Delete a tenant that has nothing left which a successor would inherit."""
        subject = subject_of_tenant(name)
        await self._require_tenant(subject)
        metadata = self._cluster.metadata
        if remnant := next(chain(self._remnants(subject), self._principals(subject)), ""):
            raise Refused(Error.TENANT_NOT_EMPTY, remnant)
        await self._cluster.require(metadata, DeleteTenant(subject))
        # A successor reads only audit records that are later than the deletion, so let this millisecond end.
        deleted_ms = metadata.clock_ms
        await poll_until(lambda: metadata.clock_ms != deleted_ms)

    async def list_tenants(self, principal: Principal) -> list[Account]:
        """Return the tenants that the caller may see, sorted by name."""
        await self._cluster.catch_up(self._cluster.metadata)
        allows, tenants = self._authorizer.allows, self.accounts.tenants()
        return [each for each in tenants if allows(principal, Action.DESCRIBE, Resource("tenant", each.name))]

    async def get_tenant(self, principal: Principal, name: str) -> TenantStatus:
        """Return a tenant."""
        subject = subject_of_tenant(name)
        table = await self._require_tenant(subject)
        users = [each for each in table if each != subject and tenant_subject(each) == subject]
        tenant, *accounts = self.accounts.of([subject, *users])
        grant = Grant("administer", "tenant", tenant.name)
        administrators = [each for each, user in self._authorizer.policy.users.items() if grant in user.grants]
        return TenantStatus(tenant, accounts, administrators)

    async def update_user_quotas(self, principal: Principal, name: str, changes: dict[str, int]) -> Account:
        """Change the quotas of a principal, which need not be a created user."""
        _check_user(name)
        if not tenant_subject(name) and (changes.get("stored_bytes") or changes.get("topics")):
            raise Refused(Error.OUT_OF_RANGE, "only a tenant's user can have a quota on stored bytes or topics")
        _check_user_quotas(changes)
        return await self._put(name, changes)

    async def get_user_quotas(self, principal: Principal, name: str) -> Account:
        """Return a principal's quotas. Its usage is measured only while it has one."""
        _check_user(name)
        await self._cluster.catch_up(self._cluster.metadata)
        return self.accounts.of([name])[0]

    async def update_default_quotas(self, principal: Principal, kind: str, changes: dict[str, int]) -> Quotas:
        """Change the quotas that each new "tenant" or "user" gets."""
        _check_kind(kind)
        check_quotas(changes)
        if kind == "user":
            _check_user_quotas(changes)
        metadata = self._cluster.metadata
        await self._cluster.require(metadata, PutDefaultQuotas(kind, Quotas(**changes), tuple(changes)))
        return defaults(reading(metadata.view), kind)

    async def get_default_quotas(self, principal: Principal, kind: str) -> Quotas:
        """Return the quotas that each new "tenant" or "user" gets."""
        _check_kind(kind)
        await self._cluster.catch_up(self._cluster.metadata)
        return defaults(reading(self._cluster.metadata.view), kind)

    async def _put(self, subject: str, changes: dict[str, int], *, create: bool = False) -> Account:
        check_quotas(changes)
        metadata = self._cluster.metadata
        if not create and (tenant := tenant_subject(subject)):
            await self._require_tenant(tenant)
        command = PutQuotas(subject, Quotas(**changes), tuple(changes), create)
        result = await self._cluster.ask(metadata, command)
        if isinstance(result, Rejection):
            raise from_outcome(result, subject.removesuffix("/"))
        return self.accounts.of([subject])[0]

    async def _require_tenant(self, subject: str) -> dict[str, Quotas]:
        """Return all quotas by a linearizable read. Raises Refused NOT_LEADER or UNKNOWN_TENANT."""
        await self._cluster.catch_up(self._cluster.metadata)
        table = queries.all_quotas(self._cluster.metadata.view)
        if subject not in table:
            raise Refused(Error.UNKNOWN_TENANT, subject[:-1])
        return table

    def _remnants(self, subject: str) -> Iterator[str]:
        """Describe what still belongs to a tenant, or reads or writes its topics."""
        view = self._cluster.metadata.view
        if count := queries.topic_count(view, subject, TOPICS_MAX):
            yield f"topics: {count:,}"
        for hook in webhook.listed(reading(view)):
            if hook.name.startswith(subject) or hook.topic.startswith(subject):
                yield f"webhook {hook.name}"
        for each in mirror.mirrors(reading(view)):
            if any(name.startswith(subject) for name in (*each.topics, *each.groups)):
                yield f"mirror {each.name}"
        for page in group_pages(self._cluster.metadata):
            for group in page:
                if group.info is not None and group.name.startswith(subject):
                    yield f"consumer group {group.name}"

    def _principals(self, subject: str) -> Iterator[str]:
        """Describe a tenant's users, and the grants of others on it."""
        for name, user in self._authorizer.policy.users.items():
            if tenant_subject(name) == subject:
                yield f"user {name}"
            for grant in user.grants:
                pattern = grant.pattern + "/" if grant.kind == "tenant" else grant.pattern
                if grant.kind != MQTT_TOPIC and pattern.startswith(subject):
                    yield f"a grant of {name}"


def may_describe_tenant(authorizer: Authorizer, principal: Principal, name: str) -> None:
    """Require the right to describe a tenant, whose name may end with a slash."""
    authorizer.authorize(principal, Action.DESCRIBE, Resource("tenant", name.removesuffix("/")))


def may_see_quotas(authorizer: Authorizer, principal: Principal, name: str) -> None:
    """Admit callers that ask about themselves, or about a user that they manage."""
    action = Action.DISCOVER if name == principal.name else Action.MANAGE_ACCESS
    authorizer.authorize(principal, action, Resource("user", name))


def _check_kind(kind: str) -> None:
    if kind not in ("tenant", "user"):
        raise Refused(Error.OUT_OF_RANGE if kind else Error.MISSING_FIELD, "kind, which is tenant or user")


def _check_user_quotas(changes: dict[str, int]) -> None:
    if changes.get("groups"):
        raise Refused(Error.OUT_OF_RANGE, "only a tenant can have a quota on groups")


def _check_user(name: str) -> None:
    check_text(name, 1, PRINCIPAL_BYTES_MAX, "name")
    if name.endswith("/"):
        raise Refused(Error.ILLEGAL_NAME, "name", message="A user's name cannot end with a slash.")
