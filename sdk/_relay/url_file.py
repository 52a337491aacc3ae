"""Reads a database's URL from a file again for each new connection, so that a rotated password needs no restart."""

import copy
import logging
import threading
from collections.abc import Callable
from pathlib import Path

from tallymq._db import urls
from tallymq._db.sources import Source
from tallymq.exceptions import ConfigurationError
from tallymq.proto.utf8 import NotUtf8, utf8_text

log = logging.getLogger("tallymq.relay")

FILE_BYTES_MAX = 1 << 16


def read_url(path: Path) -> str:
    """Return the URL in a file. Raises ConfigurationError, which does not quote the content."""
    try:
        with path.open("rb") as stream:
            content = stream.read(FILE_BYTES_MAX + 1)
        url = utf8_text(content, f"The database URL's file {path}").strip()
    except OSError as error:
        raise ConfigurationError(f"The database URL's file {path} cannot be read: {error.strerror}.") from None
    except NotUtf8 as error:
        raise ConfigurationError(f"{error}.") from None
    if len(content) > FILE_BYTES_MAX or not urls.is_url(url):
        raise ConfigurationError(f"The file {path} does not hold a database URL.", hint=urls.URL_HINT)
    return url


def following(read: Callable[[], str], make: Callable[[str], Source]) -> Source:
    """Return a source like `make(read())`, which calls `read` before it connects. Raises ConfigurationError."""
    latest = _Latest(read, make)
    first = latest.source()
    source = _opening_from(latest.source)
    if first.unpooled is not first:
        source.unpooled = _opening_from(lambda: latest.source().unpooled)
    return source


def _opening_from(current: Callable[[], Source]) -> Source:
    # The database and its driver stay the same, so the rest of the source does too.
    source = copy.copy(current())
    source.open = lambda: current().open()
    source.open_own = lambda: current().open_own()
    source.unpooled = source
    return source


class _Latest:
    """The source of the last valid URL. Any thread may use it."""

    def __init__(self, read: Callable[[], str], make: Callable[[str], Source]) -> None:
        self._read = read
        self._make = make
        self._url = read()
        self._source = make(self._url)
        self._problem = ""
        self._lock = threading.Lock()

    def source(self) -> Source:
        with self._lock:
            try:
                self._refresh()
            except ConfigurationError as error:
                # The file may be half written, and the last URL may still work.
                if error.message != self._problem:
                    log.warning("The last database URL stays in use: %s", error.message)
                self._problem = error.message
            else:
                self._problem = ""
            return self._source

    def _refresh(self) -> None:
        url = self._read()
        if url == self._url:
            return
        old = urls.parse(self._url)
        new = urls.parse(url)
        if (new.family, new.driver) != (old.family, old.driver):
            raise ConfigurationError("The new URL names another kind of database or driver, which needs a restart.")
        self._source = self._make(url)
        self._url = url
