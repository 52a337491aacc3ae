"""Finds out where a message is, for `tally.admin`, the CLI and the console.

- `search` asks the shards and queues, and merges their answers. `read_ahead` saves it calls.
- `databases` asks the sender's outbox and the receiver's inbox.
- `advice` names the commands that would help.
"""
