"""Measure the hot path by counting calls and instructions, which do not depend on the machine's load."""
