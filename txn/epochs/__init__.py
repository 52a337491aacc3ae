"""Begins a new cluster epoch, after a restore or a lost majority has cut off the end of each shard's history.

This runs offline, on the states of all shards, and unlike a command it scans them. It is deterministic, and each edit
is atomic and idempotent, so an interrupted run can be repeated.

`begin` is the entry point. `metadata` and `transactions` reconcile shards that were cut at different points, `nodes`
rewrites the registry, and `shard` is their access to a state. `repairs` reports what was changed, and
`queries.epoch` reads the epoch.
"""
