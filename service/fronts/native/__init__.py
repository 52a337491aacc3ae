"""The native gRPC API: the Messaging and Admin services."""
