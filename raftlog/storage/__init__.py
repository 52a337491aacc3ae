"""Access to the disk: files, the RocksDB store and its keys, and the data directory."""
