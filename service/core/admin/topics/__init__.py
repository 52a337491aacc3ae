"""Topics: their `handlers`, the `shard_loads` that place their queues, and their `delayed` messages."""
