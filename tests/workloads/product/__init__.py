"""The workloads of the chaos run with everything on: one file for each, behind the interface of `workload.py`.

A new one must be listed in `tests/cluster/product.py`.
"""
