"""The requests of `mqadmin` about `topics`, `groups` and `messages`, as calls of the core's operations."""
