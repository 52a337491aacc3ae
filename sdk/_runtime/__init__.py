"""Runs a client: its registrations, the engine's thread, startup and shutdown, and the flows of its operations."""
