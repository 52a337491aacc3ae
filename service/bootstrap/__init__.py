"""The joining node's side of `tallymqd --join`.

`joining` runs the steps, `calls` authenticates and calls the cluster, and `files` writes the node's key, certificates
and settings. The cluster's side is `core/admin/cluster/joining.py`.
"""
