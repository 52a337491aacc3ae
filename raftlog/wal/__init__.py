"""The node's write-ahead log, shared by all shards.

`log.NodeLog` is the entry point. Records (`records`, `payloads`) are appended to segment files (`segments`) in numbered
group commits (`writer`), each of which needs one write and one sync. Every flush of the store includes a `checkpoint`,
from which `recovery` replays the log at the next start.

Recovery must distinguish a *torn tail* from *damage*. A torn tail is an incomplete write that was never synced, and so
was never acknowledged: it can be dropped. Damage is the loss of synced data, and must never be dropped in silence. To
tell them apart, each group commit records the position up to which the log was synced when it was written, a *seal*
records that position when the log is idle, and the `high_mark` file records it outside the segments.
"""
