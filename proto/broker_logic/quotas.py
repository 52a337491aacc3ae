"""Tenants and quotas: their values, limits and protobuf encoding."""

import re
from collections.abc import Mapping
from dataclasses import dataclass

from msgspec.structs import asdict

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.limits import RATE_MAX
from tallymq.proto.broker_logic.validation import check_range
from tallymq.txn.model.types import Quotas

TENANT_BYTES_MAX = 63
TOPICS_MAX = GROUPS_MAX = 100_000
MAXIMA = {
    "messages_per_second": RATE_MAX,
    "bytes_per_second": 1 << 40,
    "stored_bytes": 1 << 62,
    "topics": TOPICS_MAX,
    "connections": 1_000_000,
    "in_doubt": 1_000_000_000,
    "groups": GROUPS_MAX,
}
_TENANT = re.compile(r"[A-Za-z0-9._-]+")


@dataclass(frozen=True)
class Account:
    """The quotas of a tenant or user, and its usage in the same units."""

    name: str
    quotas: Quotas
    usage: Quotas


def subject_of_tenant(name: str) -> str:
    """Return a tenant's subject. Its name may be written with the slash of its prefix. Raises Refused."""
    plain = name.removesuffix("/")
    if not name:
        raise Refused(Error.MISSING_FIELD, "name")
    if len(plain) > TENANT_BYTES_MAX or _TENANT.fullmatch(plain) is None:
        message = f"A tenant's name is 1 to {TENANT_BYTES_MAX} letters, digits, dots, underscores and hyphens."
        raise Refused(Error.ILLEGAL_NAME, "name", message=message, hint="Use a name such as `acme`.")
    return plain + "/"


def check_quotas(changes: Mapping[str, int]) -> None:
    """Reject unknown quotas and those that are out of range."""
    for name, value in changes.items():
        if name not in MAXIMA:
            raise Refused(Error.OUT_OF_RANGE, f"there is no quota {name}")
        check_range(value, 0, MAXIMA[name], name)


def changes_of(quotas: pb.Quotas) -> dict[str, int]:
    """Return the quotas that a request sets."""
    return {field.name: value for field, value in quotas.ListFields()}


def quotas_message(quotas: Quotas) -> pb.Quotas:
    """Encode quotas or a usage."""
    return pb.Quotas(**asdict(quotas))


def account_message(account: Account) -> pb.Account:
    """Encode an account."""
    return pb.Account(name=account.name, quotas=quotas_message(account.quotas), usage=quotas_message(account.usage))
