"""Mirrors between two sites."""
