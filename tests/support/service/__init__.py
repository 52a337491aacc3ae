"""Helpers for tests of a node's service, mostly on a node in the test's own process."""
