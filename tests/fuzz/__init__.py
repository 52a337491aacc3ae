"""Fuzzers for all code that decodes bytes from a peer, a client or a disk."""
