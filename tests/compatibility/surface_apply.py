"""The run-time surface of `tallymq apply`: its plans, and the exit codes that a pipeline acts on."""

import contextlib
from pathlib import Path

from tests.compatibility.surface_observed import NotingCli

FIRST = """
cluster = "site"
[tenants.depot]
max-topics = 1
[topics.parcels]
queues = 1
retention = "30d"
[topics.returns]
beside = "parcels"
[groups.couriers]
attempts = 7
topics = ["parcels", "returns"]
[users.courier]
keys = ["{key}"]
grants = [{{ role = "consumer", topic = "parcles", group = "couriers" }}]
"""
# Each of these overrides the first file.
LATER = {
    "risky.toml": '[topics.parcels]\nretention = "2d"\n[groups.couriers]\ntopics = ["parcels"]',
    "refused.toml": '[topics.parcels]\norder = "key"',
    "misspelled.toml": '[topics.parcels]\nretension = "2d"',
    "elsewhere.toml": 'cluster = "other"',
    "over-quota.toml": '[topics."depot/one"]\nqueues = 1\n[topics."depot/two"]\nqueues = 1',
}
LINES = (
    "first.toml --dry-run",
    "first.toml",
    "--dry-run first.toml",
    "first.toml over-quota.toml",
    "first.toml refused.toml",
    "first.toml misspelled.toml",
    "first.toml elsewhere.toml",
    "first.toml risky.toml",
    "first.toml risky.toml --yes",
)


def apply(cli: NotingCli, folder: Path) -> dict:
    folder.mkdir()
    # The files' names are part of the recorded lines, so they must be relative.
    with contextlib.chdir(folder):
        key = cli.note("user make-key courier.key")["hash"]
        for name, text in (LATER | {"first.toml": FIRST.format(key=key)}).items():
            Path(name).write_text(text)
        plans = [cli.note(f"apply {line}") for line in LINES]
    cli.run("user delete courier --yes")
    steps = [step for plan in plans for step in plan.get("steps", ())]
    return {f"apply step {name}s": {"at_least": sorted({step[name] for step in steps})} for name in ("action", "kind")}
