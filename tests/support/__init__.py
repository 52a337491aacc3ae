"""Shared test helpers: servers, clusters, disks and test doubles.

Each helper stops the processes that it starts. tests/README.md says which harness to choose.
"""
