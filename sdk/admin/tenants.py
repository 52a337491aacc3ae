"""The methods of `tally.admin` for tenants and quotas, and what they return."""

from typing import Literal, TypedDict, Unpack

from tallymq.admin._calls import Caller, built, operation
from tallymq.admin._reading import read, read_all, result
from tallymq.proto import admin_pb2 as pb


@result
class Quotas:
    """The limits of a tenant or user, where 0 means none; or its usage in the same units.

    Attributes:
        messages_per_second: Messages that are published or prepared.
        bytes_per_second: Their encoded size.
        stored_bytes: One replica of the tenant's messages, dead letters and MQTT state, also for a user.
        topics: The tenant's topics, also for a user.
        connections: Connections that produce or subscribe, on each node or gateway.
        in_doubt: Half messages that are not decided yet.
        groups: The tenant's consumer groups. Only a tenant has this limit.

    Example:
        quotas = tally.admin.describe_tenant("acme").tenant.quotas
        print(quotas.messages_per_second)
    """

    messages_per_second: int
    bytes_per_second: int
    stored_bytes: int
    topics: int
    connections: int
    in_doubt: int
    groups: int = 0


class QuotaChanges(TypedDict, total=False):
    """The fields of `Quotas` as keyword arguments. 0 removes a limit, and None keeps it.

    Example:
        tally.admin.update_tenant("acme", messages_per_second=5_000)
    """

    messages_per_second: int | None
    bytes_per_second: int | None
    stored_bytes: int | None
    topics: int | None
    connections: int | None
    in_doubt: int | None
    groups: int | None


@result
class Account:
    """A tenant or user.

    Attributes:
        name: Its name.
        quotas: What it may use.
        usage: What it used about two seconds ago.

    Example:
        for tenant in tally.admin.list_tenants():
            print(tenant.name, tenant.usage.stored_bytes)
    """

    name: str
    quotas: Quotas
    usage: Quotas


@result
class TenantStatus:
    """A tenant and its users.

    Attributes:
        tenant: The tenant.
        users: Its users that have quotas.
        administrators: The principals with the grant to administer it.

    Example:
        status = tally.admin.describe_tenant("acme")
        print(status.tenant.usage, status.administrators)
    """

    tenant: Account
    users: tuple[Account, ...]
    administrators: tuple[str, ...]


class TenantOperations(Caller):
    """The part of `Operations` that handles tenants and quotas."""

    @operation
    async def create_tenant(
        self, name: str, *, timeout_s: float | None = None, **quotas: Unpack[QuotaChanges]
    ) -> Account:
        """Create a tenant, which owns the names under `NAME/`. An existing tenant is not changed.

        Args:
            name: The tenant.
            timeout_s: Overrides the client's timeout.
            **quotas: Its limits: see `Quotas`. For the others it gets the default quotas.

        Returns:
            The tenant.

        Example:
            tally.admin.create_tenant("acme", messages_per_second=5_000, topics=100)
        """
        request = built(pb.CreateTenantRequest, name=name, quotas=built(pb.Quotas, **quotas))
        return read(Account, (await self._call(request, pb.CreateTenantReply, timeout_s)).tenant)

    @operation
    async def update_tenant(
        self, name: str, *, timeout_s: float | None = None, **quotas: Unpack[QuotaChanges]
    ) -> Account:
        """Change the quotas of a tenant that are given, and keep the others. A lower quota deletes nothing.

        Args:
            name: The tenant.
            timeout_s: Overrides the client's timeout.
            **quotas: The limits to change: see `Quotas`. 0 removes one.

        Returns:
            The tenant.

        Raises:
            UnknownTenant: There is no such tenant.

        Example:
            tally.admin.update_tenant("acme", stored_bytes=50 << 30, topics=0)
        """
        request = built(pb.UpdateTenantRequest, name=name, quotas=built(pb.Quotas, **quotas))
        return read(Account, (await self._call(request, pb.UpdateTenantReply, timeout_s)).tenant)

    @operation
    async def list_tenants(self, *, timeout_s: float | None = None) -> list[Account]:
        """List the tenants that the caller may see.

        Args:
            timeout_s: Overrides the client's timeout.

        Returns:
            The tenants with their quotas and usage, sorted by name.

        Example:
            stored = {tenant.name: tenant.usage.stored_bytes for tenant in tally.admin.list_tenants()}
        """
        return read_all(Account, (await self._call(pb.ListTenantsRequest(), pb.ListTenantsReply, timeout_s)).tenants)

    @operation
    async def describe_tenant(self, name: str, *, timeout_s: float | None = None) -> TenantStatus:
        """Describe a tenant.

        Args:
            name: The tenant.
            timeout_s: Overrides the client's timeout.

        Returns:
            The tenant, its administrators and its users that have quotas.

        Raises:
            UnknownTenant: There is no such tenant.

        Example:
            print(tally.admin.describe_tenant("acme").tenant.usage)
        """
        return read(TenantStatus, await self._call(built(pb.GetTenantRequest, name=name), pb.GetTenantReply, timeout_s))

    @operation
    async def delete_tenant(self, name: str, *, timeout_s: float | None = None) -> None:
        """Delete a tenant and its quotas.

        Args:
            name: The tenant.
            timeout_s: Overrides the client's timeout.

        Raises:
            UnknownTenant: There is no such tenant.
            TenantNotEmpty: It still has topics, groups, webhooks, mirrors, users or grants.

        Example:
            tally.admin.delete_tenant("acme")
        """
        await self._call(built(pb.DeleteTenantRequest, name=name), pb.DeleteTenantReply, timeout_s)

    @operation
    async def update_user_quotas(
        self, name: str, *, timeout_s: float | None = None, **quotas: Unpack[QuotaChanges]
    ) -> Account:
        """Change the quotas of a user that are given, and keep the others. Its tenant's quotas apply too.

        Args:
            name: The user.
            timeout_s: Overrides the client's timeout.
            **quotas: The limits to change: see `Quotas`. 0 removes one.

        Returns:
            The user's quotas and usage.

        Example:
            tally.admin.update_user_quotas("acme/importer", messages_per_second=500)
        """
        request = built(pb.UpdateUserQuotasRequest, name=name, quotas=built(pb.Quotas, **quotas))
        return read(Account, (await self._call(request, pb.UpdateUserQuotasReply, timeout_s)).user)

    @operation
    async def describe_user_quotas(self, name: str, *, timeout_s: float | None = None) -> Account:
        """Describe the quotas of a user.

        Args:
            name: The user.
            timeout_s: Overrides the client's timeout.

        Returns:
            Its quotas and, if it has any, its usage.

        Example:
            print(tally.admin.describe_user_quotas("acme/importer").usage)
        """
        reply = await self._call(built(pb.GetUserQuotasRequest, name=name), pb.GetUserQuotasReply, timeout_s)
        return read(Account, reply.user)

    @operation
    async def update_default_quotas(
        self, kind: Literal["tenant", "user"], *, timeout_s: float | None = None, **quotas: Unpack[QuotaChanges]
    ) -> Quotas:
        """Change the quotas that each new tenant or user gets. Existing ones keep theirs.

        Args:
            kind: Whose defaults to change.
            timeout_s: Overrides the client's timeout.
            **quotas: The limits to change: see `Quotas`. 0 removes one.

        Returns:
            The default quotas.

        Example:
            tally.admin.update_default_quotas("user", connections=100)
        """
        request = built(pb.UpdateDefaultQuotasRequest, kind=kind, quotas=built(pb.Quotas, **quotas))
        return read(Quotas, (await self._call(request, pb.DefaultQuotasReply, timeout_s)).quotas)

    @operation
    async def describe_default_quotas(
        self, kind: Literal["tenant", "user"], *, timeout_s: float | None = None
    ) -> Quotas:
        """Describe the quotas that each new tenant or user gets.

        Args:
            kind: Whose defaults to describe.
            timeout_s: Overrides the client's timeout.

        Returns:
            The default quotas.

        Example:
            print(tally.admin.describe_default_quotas("tenant").stored_bytes)
        """
        reply = await self._call(built(pb.GetDefaultQuotasRequest, kind=kind), pb.DefaultQuotasReply, timeout_s)
        return read(Quotas, reply.quotas)
