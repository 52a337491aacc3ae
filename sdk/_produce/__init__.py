"""The producer engine: batches concurrent callers into frames and sends them to shard leaders."""
