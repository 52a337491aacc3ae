"""The HTTP side of webhooks: `events` encodes and signs, and `endpoint` sends. Imported only with `webhook_targets`."""
