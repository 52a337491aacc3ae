"""Tests of the wire formats and their compatibility with third-party clients."""
