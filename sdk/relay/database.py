"""The database that a relay command is given: its URL, whose password is never shown, and single queries."""

from __future__ import annotations

import asyncio
import re
from pathlib import Path
from typing import TypeVar
from urllib.parse import unquote

from tallymq._base.threads import DaemonThreads
from tallymq._db.checker import Checker, Make
from tallymq._db.sources import source_of
from tallymq._db.tables import is_missing_table, is_refusal
from tallymq.exceptions import ConfigurationError, Unavailable
from tallymq.relay.layout import MIGRATE_HINT

Result = TypeVar("Result")

_NEITHER = "The argument is neither a database URL nor a command of `tallymq relay`."
_URL = re.compile(r"([a-z][a-z0-9+_]*)://(?:(.*)@)?(.*)", re.DOTALL)
_UNENCODED = re.compile(r"[/?#@\[\]\s]|%(?![0-9A-Fa-f]{2})")
_PASSWORD_OPTION = re.compile(r"[?&]\w*(?:password|passwd)=([^&]+)")


class Database:
    """A database URL. Raises ConfigurationError if it is invalid, with `problem` if it is no URL at all."""

    def __init__(self, url: str, problem: str = _NEITHER) -> None:
        url = url.strip()
        parts = _URL.fullmatch(url)
        if parts is None:
            raise ConfigurationError(
                problem,
                hint="Write postgresql://USER@HOST/NAME, mysql://USER@HOST/NAME or sqlite:///FILE.",
            )
        is_file = parts[1].startswith("sqlite")
        user = "" if is_file else parts[2] or ""
        if _UNENCODED.search(user):
            # A driver would take a piece of the password for the host or the port, and quote it in its error.
            raise ConfigurationError(
                "The database URL has a special character in its user or password.",
                hint="Percent-encode it: %40 for @, %2F for /, %23 for #, %25 for %.",
            )
        passwords = [user.partition(":")[2], *_PASSWORD_OPTION.findall(url)]
        self._secrets = sorted({*passwords, *map(unquote, passwords)} - {""}, key=len, reverse=True)
        try:
            self.source = source_of(url)
        except ConfigurationError:
            raise
        except Exception as error:  # noqa: BLE001 - each library has its own errors
            raise ConfigurationError(f"The database URL is invalid ({type(error).__name__}).") from None
        file = unquote(url.partition("://")[2].partition("?")[0]).removeprefix("/")
        if is_file and not Path(file).is_file():
            # Connecting would create it.
            raise ConfigurationError(f"There is no file {file}.", hint="An absolute path has four slashes: sqlite:////")

    def redacted(self, text: str) -> str:
        """Return the text without the password."""
        for secret in self._secrets:
            text = text.replace(secret, "***")
        return text

    def checker(self) -> Checker:
        """Return a runner of steps with one connection of its own."""
        return Checker(self.source.unpooled, DaemonThreads(1, "tallymq-intake"), keeps_connection=True)

    def ask(self, make: Make[Result]) -> Result:
        """Run steps and wait for their result. Raises ConfigurationError or Unavailable."""

        async def run() -> Result:
            checker = self.checker()
            try:
                return await checker.run(make)
            finally:
                await checker.close()

        try:
            return asyncio.run(run())
        except ConfigurationError:
            raise
        except Exception as error:  # noqa: BLE001 - each driver has its own errors
            problem = self.redacted(str(error)).partition("\n")[0]
            if is_missing_table(error):
                raise ConfigurationError(f"A table is missing: {problem}", hint=MIGRATE_HINT) from None
            if is_refusal(error):
                hint = "Use the primary. Grant SELECT and DELETE on the table, and all four rights on tallymq_*."
                raise ConfigurationError(f"The database refuses: {problem}", hint=hint) from None
            hint = "Is it running, and is the URL right?"
            raise Unavailable(f"The database cannot be used: {problem}", hint=hint) from None
