"""A running node: connects the log, the store, the peers and the Raft groups to the event loop."""
