"""Reads the state of any shard, whether or not this node has a replica of it.

`replica_queries` and `transaction_queries` read one shard, and `topic_groups` reads all shards of a topic. `watching`
repeats a query until a condition holds.
"""
