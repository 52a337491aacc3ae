"""Requests between the services of two nodes, and queries about shards on other nodes."""
