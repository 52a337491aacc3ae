"""Generates an Alembic revision that creates the client's tables."""

from __future__ import annotations

import re

from tallymq.databases.schema import statements, table_names
from tallymq.exceptions import ConfigurationError

REVISION = "tallymq_0001"
"""The id of the first revision."""
_LEGAL = re.compile(r"[A-Za-z0-9_]{1,32}")
_TEXT = '''"""The tables of TallyMQ: markers of transactions, and the inbox of consumers.

Revision ID: {revision}
Revises: {after}
"""

from alembic import op

revision = "{revision}"
down_revision = {down_revision}
branch_labels = {branch_labels}
depends_on = None


def upgrade() -> None:
{upgrade}


def downgrade() -> None:
{downgrade}
'''
_FIRST_DOWN = "    # With the markers of whatever is still in doubt: checks could not be answered any more."
_LATER_DOWN = f'''    """Nothing: the tables go with {REVISION}."""'''


def alembic_revision(dialect: str, after: str = "", revision: str = REVISION) -> str:
    """Return the text of a revision file that follows `after`, or else starts the branch "tallymq".

    With an id other than the first, it adds missing tables and indexes, and its downgrade does nothing. Raises
    ConfigurationError.
    """
    for each in filter(None, (after, revision)):
        if _LEGAL.fullmatch(each) is None:
            raise ConfigurationError(f"{each!r} is not an identifier of a revision.")
    is_first = revision == REVISION
    if not is_first and not after:
        raise ConfigurationError(f"{revision} has to follow a revision: {REVISION}, or a later one.")
    drops = [f'    op.execute("DROP TABLE IF EXISTS {table}")' for table in reversed(table_names())]
    return _TEXT.format(
        revision=revision,
        after=after,
        down_revision=f'"{after}"' if after else None,
        branch_labels=None if after else '("tallymq",)',
        upgrade="\n".join(f"    op.execute({sql!r})" for sql in statements(dialect)),
        downgrade="\n".join([_FIRST_DOWN, *drops]) if is_first else _LATER_DOWN,
    )
