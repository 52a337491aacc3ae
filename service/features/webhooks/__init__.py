"""Runs webhooks, apart from HTTP itself.

The leader of shard 0 gives each webhook to one server (`admin.webhook_assignment`), whose `worker` runs it as an
ordinary client of the core: a consumer (`delivery`, with its `breaker`) or a check session (`checks`).
"""
