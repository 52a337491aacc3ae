"""Workloads that record what the service acknowledged, and the checkers that verify it afterwards."""
