"""Shared test helpers: servers, clusters, disks and test doubles. Each helper stops the processes that it starts."""
