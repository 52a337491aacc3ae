"""The error of all work on stored backups."""


class BackupError(Exception):
    """`name` is a row of the error table, and the text names the cause."""

    def __init__(self, name: str, message: str) -> None:
        super().__init__(message)
        self.name = name
