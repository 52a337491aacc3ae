"""A running node: connects the log, the store, the peers and the Raft groups to the event loop.

Start with `host`, which owns everything else, then `shard` (the API for proposals and reads) and `group_commit` (the
write path). `opening`, `shard_builder` and `bootstrap` run at startup. `upkeep`, `reclaimer`, `scrubber` and
`snapshots` drive background work. `members` selects the peers to connect to, and `placement` plans membership changes.
`heartbeats` merges the heartbeats of idle shards. `rebalancing` decides which replicas move when the cluster changes,
and `added_shards` bootstraps a shard in a running cluster. `disk_watch` times the syncs.
"""
