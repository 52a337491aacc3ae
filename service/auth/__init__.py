"""Identities and authorization, the certificate authority and join tokens."""
