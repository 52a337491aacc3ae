"""Tells a node from its namesake in another cluster. Clusters that keep the default names differ in nothing else."""

from tallymq.proto import admin_pb2

START_TOLERANCE_MS = 500
"""A node reads its clock and its uptime one after the other."""


def is_same_process(first: admin_pb2.NodeReport, second: admin_pb2.NodeReport) -> bool:
    """Return whether two reports give the same start time."""
    return abs((first.time_ms - first.uptime_ms) - (second.time_ms - second.uptime_ms)) <= START_TOLERANCE_MS
