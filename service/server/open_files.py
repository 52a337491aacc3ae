"""The limit on open files. Each client connection takes one, and the store must never run out."""

import resource
from contextlib import suppress

OWN_FILES_MAX = 768
"""Reserved for the store, the log, peer connections and the metrics port."""
MACOS_OPEN_MAX = 10_240
"""macOS reports an unlimited hard limit, but may reject a soft limit above this."""


def raise_file_limit(connections_max: int) -> int:
    """Raise the open-file limit as far as needed and allowed. Return how many client connections fit."""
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
