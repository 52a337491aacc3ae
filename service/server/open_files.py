"""How many files this process may have open: each client's connection is one, and the store must never lack its own."""

from __future__ import annotations

import resource
from contextlib import suppress

OWN_FILES_MAX = 768
"""Of the store, the log, the peers' connections and the pages of metrics."""
MACOS_OPEN_MAX = 10_240
"""macOS reports an unlimited hard limit, but may reject a soft limit above this."""


def make_room_for(connections_max: int) -> int:
    """Raise the limit of open files as far as needed and allowed; return how many of these connections have room."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = connections_max + OWN_FILES_MAX
    if hard != resource.RLIM_INFINITY:
        wanted = min(wanted, hard)
    for limit in (wanted, min(wanted, MACOS_OPEN_MAX)):
        if resource.RLIM_INFINITY != soft < limit:
            with suppress(ValueError, OSError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
                soft = limit
    return connections_max if soft == resource.RLIM_INFINITY else max(min(connections_max, soft - OWN_FILES_MAX), 1)
