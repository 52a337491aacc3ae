"""`tallymq apply`: brings a cluster to what files declare.

`files` reads them. `topics`, `groups` and `access` compare them with the cluster, and add steps to a `plan`.
`leftovers` and `other_groups` warn of what no file names. `command` prints the plan and runs it.
"""
