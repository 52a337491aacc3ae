"""The server's side of backups. See docs/decisions/backups.md."""
