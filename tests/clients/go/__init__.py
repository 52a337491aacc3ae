"""The Go library in clients/go."""
