"""Delivery: leases messages to consumers as their credit allows, and settles the leases."""
