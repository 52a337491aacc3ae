"""The HTTP endpoints for operators: /metrics and /health."""
