"""Where a command gets its database's URL: from an argument, a file or the environment."""

import os
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

import click

from tallymq.cli.failure import usage_errors

URL_VARIABLE = "TALLYMQ_DATABASE_URL"
FILE_VARIABLE = "TALLYMQ_DATABASE_URL_FILE"

# Any number of arguments, because click's error for an extra one would quote the password.
url_argument = click.argument("urls", nargs=-1, metavar="[DATABASE_URL]")


def url_reader(urls: Sequence[str]) -> Callable[[], str]:
    """Return a function that gives the current URL, or "". With a file, that function raises ConfigurationError."""
    from tallymq._db.urls import is_url
    from tallymq._relay.url_file import read_url

    file = os.environ.get(FILE_VARIABLE, "").strip()
    if urls or not file:
        url = urls[0] if urls else os.environ.get(URL_VARIABLE, "")
        return lambda: url
    if "://" in file and is_url(file):
        # The error for a missing file would show the password.
        raise click.UsageError(f"{FILE_VARIABLE} takes the path of a file. Put a URL in {URL_VARIABLE}.")
    return partial(read_url, Path(os.path.expanduser(file)))


def given_url(urls: Sequence[str] = ()) -> str:
    """Return the first URL of `url_argument`, or else that of the environment, or "". Raises a usage error."""
    with usage_errors():
        return url_reader(urls)()


def one_url(urls: Sequence[str], hint: str = "") -> str:
    """Return the database URL from `url_argument`, or else the environment. Raises a usage error."""
    url = given_url(urls)
    if len(urls) > 1 or not url:
        raise click.UsageError(f"Give one database URL, or set {URL_VARIABLE} or {FILE_VARIABLE}.{hint}")
    return url
