"""How a new machine joins a running cluster."""
