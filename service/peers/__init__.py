"""Communication between the services of two nodes. The core calls it only through protocols that the wiring fills in.

`rpc` matches replies to requests, `remote_shards` tracks and queries the leaders of shards without a local replica, and
`resolution_rpc` sends and executes the resolve and inquire RPCs of cross-shard transactions. `link_reports`
tells the peers which nodes this one is connected to.
"""
