"""Reports the messages that a bound session drops because it ends with neither a commit nor a rollback."""

import logging
from collections.abc import Iterable
from contextvars import ContextVar

from tallymq._base.call_sites import CallSite, call_site
from tallymq.exceptions import ConfigurationError

is_reported_elsewhere = ContextVar("tallymq dropped messages are reported elsewhere", default=False)
"""True while Celery's support publishes. It sends or reports the tasks of a closed session itself."""

_DROPPED = (
    "%s:%d published a message that was not sent, because its session ended without committing it. Call commit() "
    "after the publish, even if the session only reads. If an earlier call commits by itself, put "
    "`with tally.transaction(session):` around both. To discard a message on purpose, call rollback()"
)


def publishing_site() -> CallSite | None:
    """Return the line to name if the message that is being published is dropped."""
    return None if is_reported_elsewhere.get() else call_site()


def warn_of_dropped(sites: Iterable[CallSite | None]) -> None:
    """Log a warning, once for each line."""
    for site in filter(None, sites):
        site.log_once(logging.WARNING, _DROPPED)


def not_committed(site: CallSite) -> ConfigurationError:
    """Return the error for a message that no commit has followed."""
    return ConfigurationError(
        f"The message of {site} was not sent, because its session ended without committing it. What the session has "
        "committed earlier stays.",
        hint="Call commit() after the publish, even if the session only reads. If an earlier call commits by itself, "
        "put `with tally.transaction(session):` around both. To discard a message on purpose, call rollback().",
    )
