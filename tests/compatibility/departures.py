"""Leaves and checks what is stored since 0.9.0: groups that have left a topic, and what `tallymq apply` has set up."""

import tempfile
from pathlib import Path

from tallymq.proto import broker_pb2 as pb
from tests.compatibility.batches_and_waits import DAY_MS
from tests.compatibility.broker_calls import calls, next_lease, send
from tests.compatibility.cli import Cli

DECLARED = """
cluster = "{cluster}"
[topics.{name}]
order = "key"
queues = 1
[topics.{name}-kept]
beside = "{name}"
retention = "30d"
[groups.{name}]
attempts = 7
topics = ["{name}-kept"]
[users.{name}]
keys = ["{key}"]
grants = [{{ role = "consumer", topic = "{name}-kept", group = "{name}" }}]
"""


def _apply(administrator: Cli, declared: str, *flags: str) -> dict:
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "declared.toml")
        file.write_text(declared)
        return administrator.run("apply", file, *flags)


def leave_work(administrator: Cli, name: str) -> dict:
    """Use topics, groups and a user whose names begin with `name`, and return the notes for `check_work`."""
    with tempfile.TemporaryDirectory() as folder:
        key = administrator.run("user make-key", Path(folder, "key"))["hash"]
        credential = Path(folder, "key").read_text().strip()
    declared = DECLARED.format(cluster=administrator.run("cluster status")["cluster"], name=name, key=key)
    _apply(administrator, declared)
    administrator.run(f"group update {name} --topic {name} --attempts 3")
    with calls(administrator) as call:
        send(call, name, [b"first"], key="a")
        send(call, name, [b"second"], key="b")
        next_lease(call, name, name)
        administrator.run(f"group reset {name} {name} --to earliest --reapply --yes")
        dead, postponed = next_lease(call, name, name)
        assert dead.replay_epoch
        assert dead.fencing_token
        call("Nack", pb.NackRequest(receipts=[dead.receipt], dead_letter=True))
        assert call("Release", pb.ReleaseLeaseRequest(receipts=[postponed.receipt], delay_ms=DAY_MS)).delayed
    assert administrator.run(f"group leave {name} {name} --yes")["dead_letters"] == 1

    # A second group leaves and returns. Its stored departure must not take its new position.
    administrator.run(f"group create {name}-back --topic {name}")
    assert administrator.run(f"group leave {name}-back {name} --yes")["was_member"]
    administrator.run(f"message consume {name} --group {name}-back --count 1")
    return {"declared": declared, "credential": credential, "epoch": dead.replay_epoch, "token": dead.fencing_token}


def check_work(administrator: Cli, name: str, notes: dict) -> None:
    """Check it before a day has passed."""
    assert _apply(administrator, notes["declared"], "--dry-run")["steps"] == []
    assert Cli(administrator.server, notes["credential"]).run("auth whoami")["name"] == name
    shown = administrator.run(f"group show {name}")
    assert {queue["topic"] for queue in shown["queues"]} == {f"{name}-kept"}
    assert shown["topic_settings"] == []

    # New options reach the shards together with the old departure.
    administrator.run(f"group update {name}-back --max-rate 1000")
    with calls(administrator) as call:
        assert [message.body for message in next_lease(call, name, f"{name}-back")] == [b"second"]
        returned = next_lease(call, name, name)
    assert [message.body for message in returned] == [b"first", b"second"]
    assert {message.replay_epoch for message in returned} == {notes["epoch"]}
    assert returned[0].fencing_token > notes["token"]
