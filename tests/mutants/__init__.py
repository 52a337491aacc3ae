"""Mutation testing: inject deliberate bugs one at a time and check that the tests catch each.

`make mutants ARGS="--only raft,P7"` selects groups, promises or mutants, and `ARGS="--minutes 10"` looks for a
simulator seed that catches each survivor.
"""
