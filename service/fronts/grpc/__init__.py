"""What all gRPC fronts share: the server, call handling, request decoding, health and reflection.

- Listening: `server` owns the port, `accepting` accepts the calls, and `standard` adds health checks and reflection.
- One call: `calls` wraps its handler. `intake` reads the request within the budgets, `fields` decodes it, and `status`
  encodes an error.
"""
