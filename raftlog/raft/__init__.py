"""Raft consensus for one shard."""
