"""Reports the messages that a bound session drops because it ends with neither a commit nor a rollback."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from contextvars import ContextVar

from tallymq._base.call_sites import CallSite, call_site
from tallymq.exceptions import ConfigurationError

is_reported_elsewhere = ContextVar("tallymq dropped messages are reported elsewhere", default=False)
"""True while Celery's support publishes. It sends or reports the tasks of a closed session itself."""

_DROPPED = (
    "%s:%d published a message that was not sent, because its session ended without another commit. Publish before "
    "commit(), or commit again. To discard a message on purpose, call rollback()"
)


def publishing_site() -> CallSite | None:
    """Return the line to name if the message that is being published is dropped."""
    return None if is_reported_elsewhere.get() else call_site()


def warn_of_dropped(sites: Iterable[CallSite | None]) -> None:
    """Log a warning, once for each line."""
    for site in filter(None, sites):
        site.log_once(logging.WARNING, _DROPPED)


def after_last_commit() -> ConfigurationError:
    """Return the error for messages that may be about rows which their session has committed already."""
    return ConfigurationError(
        "A message was published after the session's last commit, and was not sent. What the session has committed "
        "stays.",
        hint="Publish before commit(), or commit again. To discard a message on purpose, call rollback().",
    )
