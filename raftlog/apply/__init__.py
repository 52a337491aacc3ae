"""From proposals to applied state: batching, timestamps, the replica and its state format."""
