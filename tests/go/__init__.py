"""End-to-end tests of the Go example."""
