"""Background loops that bring each shard to the desired state."""
