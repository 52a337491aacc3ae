"""What the nodes' reports say about a cluster. It has no I/O, and serves `tally.admin`, the CLI and the console.

- `survey` holds the answers of all nodes.
- `health` finds problems in a survey, and `stopping` decides whether nodes may be stopped.
- `setup`, `shard_time`, `space` and `zones` have the findings about the nodes' settings, clocks, full disks and zones.
- `damage` says how to recover when most replicas of a shard are damaged, and `uneven_load` how to relieve a node.
- `progress` estimates how far a membership operation has come, and `joining` says how a new machine joins.
- `steps` takes the plan of such an operation apart.
- `lag` sums up the lag of a group, and `stalls` names the groups that make no progress.
- `credentials` warns of the clients' keys and certificates that expire soon.
"""
