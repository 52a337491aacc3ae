"""The migrations of the client's tables."""
