"""Tests of the manual's reference, and of its site."""
