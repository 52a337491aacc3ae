"""State of the metadata shard (topics, nodes, operations) and the state machine version."""
