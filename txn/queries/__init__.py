"""Read-only queries over a view of one replica. None changes state."""
