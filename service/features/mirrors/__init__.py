"""Mirrors: a target cluster replicates topics by pulling them from a source cluster. See docs/decisions/mirrors.md.

A *stream* is the unit of replication: a queue, or in a key-ordered topic an original queue with those split from it.
`source` serves a target's reads. At the target, `runner` runs a `copier` for each stream whose shard this node leads,
over a gRPC `link`. `model` has the values that both clusters exchange, and `wire` converts them to and from protobuf.
"""

from tallymq.service.features.interface import Feature
from tallymq.service.features.mirrors.metrics import add_metrics
from tallymq.txn.model import keys

FEATURE = Feature(
    __name__,
    subjects=("admin.mirrors", "admin.mirror_source"),
    admin_methods=("CreateMirror", "ListMirrors", "GetMirror", "DeleteMirror", "GetMirrorSource", "BrowseForMirror"),
    key_prefix=keys.MIRRORS,
    add_metrics=add_metrics,
)
