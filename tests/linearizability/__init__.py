"""Linearizability checks of client histories."""
