"""Tests of the client: its components, its database adapters, and end to end against real nodes."""
