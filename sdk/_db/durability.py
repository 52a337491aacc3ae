"""Makes an application's SQLite commit survive a power cut, before the broker hears of it.

Below `synchronous = EXTRA`, COMMIT may return while the WAL, or the deletion of the journal, is only in the page cache.
That setting cannot change inside a transaction, which an ORM or `autocommit=False` has begun before the client sees the
connection. So the client leaves the application's setting alone, and syncs those files itself after COMMIT.

A program that has chosen `synchronous = OFF` gets no sync.
"""

import errno
import os
from collections.abc import Generator
from pathlib import Path

from tallymq._db.steps import Rows, Statement, text

_FILE = (
    "SELECT file FROM pragma_database_list, pragma_synchronous, pragma_journal_mode WHERE name = 'main' AND {condition}"
)
_LEAVES_COMMITS_UNSYNCED = Statement(
    _FILE.format(condition="(synchronous = 1 OR synchronous = 2 AND journal_mode = 'delete')")
)
"""1 is NORMAL. 2 is FULL, which syncs all but the journal's deletion."""
_SYNCS_AT_ALL = Statement(_FILE.format(condition="synchronous > 0"))


def unsynced_file(dialect: str) -> Generator[Statement, Rows, str]:
    """Return the file to `sync` after this connection's next COMMIT, or "" if that needs none."""
    if dialect != "sqlite":
        return ""
    found = (yield _LEAVES_COMMITS_UNSYNCED).rows
    return text(found[0][0]) if found else ""


def sync_commits_of_others() -> Generator[Statement, Rows]:
    """Sync what this SQLite connection has read. The writer may have died between its COMMIT and its `sync`."""
    for (file,) in (yield _SYNCS_AT_ALL).rows:
        sync(text(file))


def sync(file: str) -> None:
    """Write all commits of a database to the disk. Raises OSError.

    SQLite has synced the database's own file. That file must not be opened here: closing any descriptor of it would
    release the locks of all this process's connections.
    """
    if not file:
        return
    folder = Path(file).parent
    for path, mode in ((f"{file}-wal", os.O_RDWR), (f"{file}-journal", os.O_RDWR), (folder, os.O_RDONLY)):
        try:
            descriptor = os.open(path, mode)
        except FileNotFoundError, PermissionError:
            # Each journal mode has only one of the files, and SQLite too skips a folder that it cannot open.
            continue
        try:
            os.fsync(descriptor)
        except OSError as error:
            # Some file systems cannot sync a folder, which SQLite ignores too.
            if path != folder or error.errno not in {errno.EINVAL, errno.ENOTSUP}:
                raise
        finally:
            os.close(descriptor)
