"""Bootstraps a shard that is added to a running cluster.

The metadata shard fixes the new shard's first configuration. Each voter in that configuration writes it as entry 1 of
term 1, as if a leader had sent it, and an ordinary election follows. Raft tolerates any delay of that message, so a
node that was down writes the entry whenever it learns of the shard. Each voter is bound to its data directory: a node
that has since lost its disk writes nothing and cannot vote a second time.
"""

from collections.abc import Iterable

from tallymq.raftlog.membership import Place, decode_configuration, encode_configuration, initial_configuration
from tallymq.raftlog.raft.journal import Journal


def first_entry(voters: Iterable[Place]) -> bytes:
    """Return the payload of a new shard's first entry, from the nodes, addresses and directories of its voters."""
    places = (Place(f"{each.node}+1", each.node, each.host, each.port, directory=each.directory) for each in voters)
    return encode_configuration(initial_configuration(tuple(places)))


def seed(journal: Journal, entry: bytes, node: str, directory: bytes) -> None:
    """Write the first entry to an unused journal, if it names this node and data directory."""
    place = decode_configuration(entry).place_on(node)
    if place is not None and place.directory == directory:
        # Write the entry before the term. In the other order, a crash in between would leave a term without the entry,
        # and the journal would look used.
        journal.append(1, (entry,))
        journal.set_hard_state(1, "")
