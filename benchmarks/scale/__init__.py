"""Compares the costs of a cluster of the usual size with those of a larger one."""
