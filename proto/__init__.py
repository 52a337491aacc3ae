"""The protobuf schemas for clients, peers and the log. The stubs are committed; `make stubs` regenerates them."""

CLUSTER_KEY = "tallymq-cluster"
"""The gRPC metadata key that names a call's intended cluster. A node of another cluster rejects the call."""
