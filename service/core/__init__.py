"""The protocol-neutral broker that every front calls."""
