"""The simulator's service level: every node runs the whole service, on a log that takes Raft as given.

Each seed enables a random subset of the features and faults (`plan`), so that features meet. `actions` are what clients
and operators do, and `faults` what goes wrong. `world` runs them on the `node`s, and `closing` ends a run.

The model reads the committed `log`, so no outcome is unknown to it: `shard_model` follows each shard, with its
`deliveries` and the `catalog` of what exists. `ledger` has what clients were told, and `coverage` counts what happened.
"""
