"""The scenarios of the production level, which docs/libraries.md describes."""
