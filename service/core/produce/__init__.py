"""Publishing, preparing and deciding: validates frames and proposes them to their shard."""
