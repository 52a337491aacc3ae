"""The node's write-ahead log, shared by all shards: record format, group commit and recovery."""
