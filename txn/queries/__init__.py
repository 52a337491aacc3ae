"""Read-only queries over a view of one replica. None changes state.

`lookup` answers for topics, queues and groups, and is the common import point.

- For a leader's next proposal: `timers`, `due_checks`, `cross_shard` and `apply_cost`.
- Messages: `transactions`, `blocked_keys`, `delayed` and `dead_letters`. `stored` pages through all that is kept.
- What groups have done: `delivery` and `group_delivery` for one message, and `progress`, `open_leases`, `offsets` and
  `resets` for a queue.
- Space: `retention`, `purges` and `quotas`. `references` tells the log which batches are needed.
- Mirrors: `mirror_stream` reads the source, and `mirror_groups` translates a group's position.
- The cluster: `nodes`, `revocations` and `epoch`.
"""
