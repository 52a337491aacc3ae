"""The protocol-neutral core. Fronts call it through `broker.Broker`; it imports no front and no gRPC."""
