"""Consumers: subscriptions, flow control, handlers, the inbox and leases."""
