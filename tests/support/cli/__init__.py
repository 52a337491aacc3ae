"""Helpers for tests of the `tallymq` command."""
