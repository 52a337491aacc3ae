"""Database transactions with messages: checks, marker rows and cross-shard prepares."""
