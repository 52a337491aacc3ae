"""Mutation testing: inject deliberate bugs one at a time and check that the tests catch each."""
