"""The joining node's side of `tallymqd --join`.

`joining` runs the steps, `calls` authenticates and calls the cluster, and `files` writes the node's key, certificates
and settings. `first_start` joins from a settings file instead. The cluster's side is `core/admin/cluster/joining.py`,
with `peer_setups`. `renewal` and `signing` keep the certificates and the CA's key of a running node current.
"""
