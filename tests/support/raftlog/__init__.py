"""Helpers for tests of Raft, the log and the host."""
