"""Notices about the clients' access keys and certificates that are in use although they expire soon."""

from collections.abc import Iterator

from tallymq._base.formats import time_text
from tallymq._shared.cluster.setup import Notice
from tallymq._shared.cluster.survey import Survey

CERTIFICATE = "certificate"
NAMED_MAX = 10


def expiry_texts(user: str, credential: str, expires_ms: int, used_ms: int, now_ms: int) -> tuple[str, str]:
    """Return the warning about a key or a certificate, and what to do."""
    verb = "expired" if expires_ms <= now_ms else "expires"
    times = f"{verb} at {time_text(expires_ms)}, and was last in use at {time_text(used_ms)}."
    if credential == CERTIFICATE:
        action = "Give its clients a new certificate, and let them connect again. `tallymq connection list` shows them."
        return f"The client certificate of {user} {times}", action
    action = (
        f"Give its clients a new key from `tallymq user add-key {user}`, "
        f"then run `tallymq user delete-key {user} {credential}`. "
        # The next run would revoke a key that a command added, and add the old one again.
        "If `tallymq apply` manages the user, replace the key in its file instead."
    )
    return f"The access key {credential} of {user} {times}", action


def credential_notices(cluster_view: Survey, now_ms: int) -> Iterator[Notice]:
    """Yield a notice for each of the credentials that expire soonest."""
    reported = [use for answer in cluster_view.responding for use in answer.report.expiring_credentials]
    # Of the nodes that have seen one credential, the last in this order has its latest use.
    latest = {(use.user, use.credential): use for use in sorted(reported, key=lambda use: use.used_time_ms)}
    uses = sorted(latest.values(), key=lambda use: use.expires_time_ms)
    for number, use in enumerate(uses[:NAMED_MAX], start=1):
        message, action = expiry_texts(use.user, use.credential, use.expires_time_ms, use.used_time_ms, now_ms)
        if number == NAMED_MAX < len(uses):
            message += f" Others like it: {len(uses) - NAMED_MAX:,}."
        yield "certificates" if use.credential == CERTIFICATE else "access", use.user, message, action
