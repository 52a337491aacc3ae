"""The cluster: `nodes`, `monitoring`, changes of `membership` with their `plans`, `scaling` and `joining`."""
