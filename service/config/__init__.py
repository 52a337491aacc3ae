"""Settings: their declarations, and loading them from a file, the environment and flags.

Start with `settings`, which declares them, and then read `loading`. `values` parses one value. `addresses` has the
rules for listening and advertised addresses, and `allow_list` those for `webhook_targets`.
"""
