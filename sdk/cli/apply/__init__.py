"""`tallymq apply`: brings a cluster to what files declare.

`files` reads them. `topics`, `groups` and `access` compare them with the cluster, and add steps to a `plan`. `command`
prints the plan and runs it.
"""
