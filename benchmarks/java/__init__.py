"""The Java library beside the Python SDK and RocketMQ's starter."""
