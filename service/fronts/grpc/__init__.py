"""What all gRPC fronts share: the server, call handling, request decoding, health and reflection."""
