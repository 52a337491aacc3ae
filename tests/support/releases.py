"""The commits of the releases, oldest first."""

RELEASES = (
    "f879a525", "8beba8fb", "bcb76b45", "38abd7c9", "58f98589", "dcf80cd9", "4e560561", "0a045c3a", "24147729",
    "52bcb4f6", "01a328a0", "83a6b651",
)  # fmt: skip
FIRST_RELEASE = RELEASES[0]
LATEST_RELEASE = RELEASES[-1]
