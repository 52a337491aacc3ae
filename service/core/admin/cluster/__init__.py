"""The cluster: `nodes`, `monitoring`, changes of `membership` with their `plans`, `scaling` and `joining`.

`topology` has the rules of replica placement, which the controllers use too.
"""
