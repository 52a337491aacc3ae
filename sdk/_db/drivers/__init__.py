"""One adapter per driver. Each is imported when its first connection is seen, so no driver needs to be installed."""
