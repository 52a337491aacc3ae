"""Background loops that bring the shards led by this node to their desired state.

They create and remove queues and groups (`reconcile`, `removal`), maintain the node registry, replica placement and
leader balance (`registry`, `placement`, `balancing`), expire data (`retention`, `dead_letters`, `timers`) and share
quotas between nodes (`quotas`). None keeps durable state of its own, so the next leader can take over at any point.
`stalled_groups`, `stalled_consumers`, `stalled_replicas`, `blocked_keys`, `expiring_credentials` and `node_load` only
observe, for the health checks and metrics.
"""
