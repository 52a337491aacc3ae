"""Fuzzers for code that decodes bytes from a peer, a client or a disk."""
