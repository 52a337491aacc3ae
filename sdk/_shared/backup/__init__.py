"""Backups at rest, shared by `tally.admin` and `tallymqd restore`. docs/decisions/backups.md has the format.

- `storage` reads and writes files in a directory or in S3.
- `manifest` describes one backup.
- `repository` holds the manifests, and the chunks that they share.
- `lock` keeps a prune and a backup apart.
- `ordering` sorts the backups by age, in spite of wrong clocks.
- `epochs` records which nodes were restored.
- `progress` reports how far the work has come, and `errors` why it has failed.
"""
