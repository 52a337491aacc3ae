"""The database that a relay command is given: its URL, whose password is never shown, and single queries."""

import asyncio
import threading
from collections.abc import Callable
from pathlib import Path

from tallymq._base.threads import DaemonThreads
from tallymq._db import urls
from tallymq._db.background_sql import BackgroundSql, Make
from tallymq._db.sources import Source, source_of
from tallymq._db.steps import Plain, Statement
from tallymq._db.tables import is_missing_table, is_refusal
from tallymq._relay.layout import MIGRATE_HINT
from tallymq._relay.url_file import following
from tallymq.exceptions import ConfigurationError, Unavailable

SECRETS_MAX = 32
"""How many passwords are kept out of the log, newest first. A token may change every few minutes."""
_NEITHER = "The argument is neither a database URL nor a command of `tallymq relay`."
_GRANTS = "Grant SELECT and DELETE on the table, and all four rights on tallymq_*."


def _keep_empty_strings() -> Plain:
    """Turn off MariaDB's EMPTY_STRING_IS_NULL, because TallyMQ's own statements store and compare empty strings."""
    if (yield Statement("SELECT 1 FROM DUAL WHERE '' IS NULL")).rows:
        yield Statement("SET sql_mode = REPLACE(@@sql_mode, 'EMPTY_STRING_IS_NULL', SPACE(0))")


class Database:
    """A validated database URL, or a function that returns the current one before each new connection.

    Raises ConfigurationError if the URL is invalid. `problem` is the error's text if the argument is no URL at all.
    """

    def __init__(self, url: str | Callable[[], str], problem: str = _NEITHER, *, may_be_new: bool = False) -> None:
        self._read = url if callable(url) else lambda: url
        self._secrets: tuple[str, ...] = ()
        self._lock = threading.Lock()
        self._may_be_new = may_be_new
        self.url = self._read()
        """The URL at the start."""
        if not urls.is_url(self.url):
            raise ConfigurationError(problem, hint=urls.URL_HINT)
        self.source = self.source_by(source_of)
        if urls.parse(self.url).family not in ("sqlite", "postgresql"):
            for source in (self.source, self.source.unpooled):
                source.set_up = _keep_empty_strings

    def source_by(self, make: Callable[[str], Source]) -> Source:
        """Return a source that connects as `make` does for the current URL. Raises ConfigurationError."""

        def checked(url: str) -> Source:
            parsed = urls.parse(url)
            with self._lock:
                self._secrets = tuple(dict.fromkeys((*parsed.secrets, *self._secrets)))[:SECRETS_MAX]
            source = make(url)
            if parsed.family == "sqlite" and not self._may_be_new and not Path(file := parsed.file).is_file():
                # Connecting would create the file.
                hint = "An absolute path has four slashes: sqlite:////"
                raise ConfigurationError(f"There is no file {file}.", hint=hint)
            return source

        return following(self._read, checked)

    def redacted(self, text: str) -> str:
        """Return the text without the present password and the earlier ones."""
        for secret in sorted(self._secrets, key=len, reverse=True):
            text = text.replace(secret, "***")
        return text

    def background_sql(self) -> BackgroundSql:
        """Return a runner of steps with one connection of its own."""
        return BackgroundSql(self.source.unpooled, DaemonThreads(1, "tallymq-intake"), keeps_connection=True)

    def ask[Result](self, make: Make[Result], grants: str = _GRANTS) -> Result:
        """Run steps and wait for their result. Raises ConfigurationError or Unavailable."""

        async def run() -> Result:
            background_sql = self.background_sql()
            try:
                return await background_sql.run(make)
            finally:
                await background_sql.close()

        try:
            return asyncio.run(run())
        except ConfigurationError:
            raise
        except Exception as error:  # noqa: BLE001 - each driver has its own errors
            problem = self.redacted(str(error)).partition("\n")[0]
            if is_missing_table(error):
                raise ConfigurationError(f"A table is missing: {problem}", hint=MIGRATE_HINT) from None
            if is_refusal(error):
                hint = f"Use the primary. {grants}"
                raise ConfigurationError(f"The database refuses: {problem}", hint=hint) from None
            hint = "Is it running, and is the URL right?"
            raise Unavailable(f"The database cannot be used: {problem}", hint=hint) from None
