"""Finds grants that open the client's tables to everyone, or to the visitors of a provider's web API.

A row in those tables is a message, or decides about one. Grants to other roles are not reported, since only the
operator knows which roles are the application's.
"""

from collections.abc import Generator
from dataclasses import dataclass
from itertools import groupby

from tallymq._db.steps import Rows, Statement, text
from tallymq.databases.schema import WEB_ROLES

_GRANTS = f"""\
SELECT DISTINCT COALESCE(quote_ident(rolname), 'PUBLIC'), quote_ident(nspname) || '.' || quote_ident(relname)
FROM pg_class
JOIN pg_namespace ON pg_namespace.oid = relnamespace
CROSS JOIN aclexplode(relacl) AS granted
LEFT JOIN pg_roles ON pg_roles.oid = grantee
WHERE relname ~ '^tallymq_' AND relkind IN ('r', 'p') AND pg_table_is_visible(pg_class.oid)
  AND privilege_type IN ('SELECT', 'INSERT', 'UPDATE', 'DELETE') AND grantee <> relowner
  AND CASE WHEN grantee = 0 THEN true
    ELSE rolname IN ({WEB_ROLES})
      AND has_schema_privilege(grantee, relnamespace, 'USAGE') END
  AND (NOT relrowsecurity OR EXISTS (
    SELECT FROM pg_policy WHERE polrelid = pg_class.oid AND polpermissive AND polroles && ARRAY[0::oid, grantee]))
ORDER BY 1, 2
"""  # noqa: S608 - a constant
"""Grantee 0 is PUBLIC. Row-level security without a policy for the grantee closes a table too."""


@dataclass(frozen=True, slots=True)
class Exposure:
    """The grants to one role, and the SQL that revokes them."""

    problem: str
    fix: str


def exposures(dialect: str) -> Generator[Statement, Rows, list[Exposure]]:
    """Return the roles that should not have the rights that they have on the client's tables."""
    if dialect != "postgresql":
        return []
    found = []
    for role, rows in groupby((yield Statement(_GRANTS)).rows, key=lambda row: text(row[0])):
        tables = [text(table) for _role, table in rows]
        who = "Every role" if role == "PUBLIC" else f"The role {role}, which serves the visitors of a web API,"
        problem = f"{who} has rights on {len(tables)} of TallyMQ's tables, and so may read, forge or lose messages."
        found.append(Exposure(problem, f"REVOKE ALL ON {', '.join(tables)} FROM {role}"))
    return found
