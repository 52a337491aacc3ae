"""A deterministic cluster simulator: one thread, virtual time, and a byte-identical history for each seed."""
