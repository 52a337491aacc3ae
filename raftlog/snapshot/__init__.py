"""Snapshot transfer between replicas, repair of damaged bodies and removal of replicas."""
