"""Communication between the services of two nodes.

`rpc` matches replies to requests, `remote_shards` tracks and queries the leaders of shards without a local replica, and
`replica_queries` and `transaction_queries` define the queries that one node can run on another.
"""
