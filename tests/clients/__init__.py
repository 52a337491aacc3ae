"""The client libraries in other languages."""
