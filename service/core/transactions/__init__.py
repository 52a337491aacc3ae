"""Transaction checks and the resolution of cross-shard transactions."""
