"""The node's write-ahead log, shared by all shards.

`log.NodeLog` is the entry point. Records (`records`, `payloads`) are appended to segment files (`segments`) in numbered
group commits (`writer`), each of which needs one write and one sync. Every flush of the store includes a `checkpoint`,
from which `recovery` replays the log at the next start.
"""
