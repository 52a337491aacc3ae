"""The operators' logic that `tally.admin` and the server share.

- `cluster` turns the nodes' reports into findings, for `cluster health` and the console.
- `message_search` finds out where a message is, for `message trace` and the console.
- `purges`, `topic_changes`, `group_changes` and `slips` have the plans and warnings of the commands and the console.
- `backup` has the format of backups, which `tally.admin` writes and `tallymqd restore` reads.
"""
