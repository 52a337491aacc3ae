"""Generates an Alembic revision that creates the client's tables."""

import ast
import os
import re
from pathlib import Path

from tallymq._base.optional import load
from tallymq.databases.schema import statements, table_names
from tallymq.exceptions import ConfigurationError

REVISION = "tallymq_0001"
"""The id of the first revision."""
_LEGAL = re.compile(r"[A-Za-z0-9_]{1,32}")
_SYMBOLIC = ("head", "heads", "base", "current")
"""Names that Alembic's commands accept, but that break every command if a revision file uses them as an id."""
_TEXT = '''"""The tables of TallyMQ: markers of transactions, and the inbox of consumers.

In env.py, pass tallymq.databases.alembic.include_object to context.configure(), or autogenerate will drop them.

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

    With an id other than the first, it adds missing tables and indexes, and its downgrade does nothing. "head" is
    looked up in the Alembic project of the current directory. Raises ConfigurationError.
    """
    if after == "head":
        after = _head(revision)
    for each in filter(None, (after, revision)):
        if _LEGAL.fullmatch(each) is None or each in _SYMBOLIC:
            raise ConfigurationError(f"{each!r} is not an identifier of a revision.")
    if after == revision:
        raise ConfigurationError(f"{revision} cannot follow itself. Give the new revision another --rev-id.")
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


def _head(new: str) -> str:
    """Return the project's only head, or "" if it has no revision yet.

    Alembic cannot be asked: it fails on the empty file that the shell has just created for this command's output.
    """
    hint = "Give --after the identifier that `alembic heads` prints."
    try:
        links = [found for found in map(_links, _revision_files()) if found]
        revisions = {each["revision"] for each in links}
        parents = [each["down_revision"] for each in links]
    except Exception as error:
        raise ConfigurationError(f"No Alembic project can be read in this directory ({error}). {hint}") from error
    if new in revisions:
        raise ConfigurationError(f"The project has a revision {new} already. Give the new one another --rev-id.")
    heads = sorted(
        map(str, revisions.difference(*(each if isinstance(each, tuple | list) else [each] for each in parents)))
    )
    if len(heads) > 1:
        raise ConfigurationError(f"The project has several heads: {', '.join(heads)}. Give --after one of them.")
    return heads[0] if heads else ""


def _revision_files() -> list[Path]:
    config = load("alembic.config", "Config", purpose="--after head", install="alembic").Config
    from alembic.script import ScriptDirectory

    named = os.environ.get("ALEMBIC_CONFIG", "alembic.ini")
    ini, toml = ("alembic.ini", named) if named.endswith(".toml") else (named, "pyproject.toml")
    # Alembic reads pyproject.toml since 1.16.
    scripts = ScriptDirectory.from_config(
        config(ini, toml_file=toml) if hasattr(config, "toml_file_name") else config(ini)
    )
    folders = [Path(each) for each in scripts.version_locations or ()] or [Path(scripts.dir, "versions")]
    if not any(each.is_dir() for each in folders):
        raise FileNotFoundError(f"there is no folder {folders[0]}")
    pattern = "**/[!.]*.py" if scripts.recursive_version_locations else "[!.]*.py"
    return [file for folder in folders for file in folder.glob(pattern)]


def _links(file: Path) -> dict[str, object]:
    """Return `revision` and `down_revision` of a file, without running it."""
    found = {}
    for statement in ast.parse(file.read_bytes(), file.name).body:
        match statement:
            case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, ast.expr() as value):
                if name in ("revision", "down_revision"):
                    found[name] = ast.literal_eval(value)
    if not found and file.stat().st_size and file.stem != "__init__":
        raise ValueError(f"{file.name} has no line `revision = ...`")
    return found
