"""What the command line and the server agree on when they set up a new node like its peers."""

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Protocol

TOKEN_FILE = "certificates/join-token"  # noqa: S105 - a path
"""Where a node that has yet to join finds its token, relative to the folder of its settings file."""
NAMES_MAX = 50
"""So many of the longest host names still fit into a certificate of a join reply."""


class Named(Protocol):
    """The names of a node. See `NodeSetup` in admin.proto."""

    @property
    def certificate_names(self) -> Sequence[str]:
        """Those in its certificate for clients."""

    @property
    def http_hosts(self) -> Sequence[str]:
        """Those that its HTTP API accepts."""


def cluster_names(nodes: Iterable[Named]) -> list[str]:
    """Return the names under which clients may reach any node, such as a load balancer's.

    A name in only one certificate is taken for that machine's own alias, unless it is in the node's `http_hosts` too.
    """
    holders = Counter[str]()
    declared = set[str]()
    for node in nodes:
        holders.update(node.certificate_names)
        declared.update(set(node.http_hosts).intersection(node.certificate_names))
    return sorted(name for name, count in holders.items() if count > 1 or name in declared)[:NAMES_MAX]
