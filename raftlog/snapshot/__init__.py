"""Snapshot transfer between replicas, repair of damaged bodies and removal of replicas.

`shard_snapshots.Snapshots` is the entry point, and that module lists the parts. The package uses no clock, thread or
socket of its own.
"""
