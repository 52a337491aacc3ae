"""The guide's steps for moving a running system from RocketMQ. As a program, it needs a network of its own."""

import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from benchmarks.rocketmq.__main__ import HERE, TOPIC
from tallymq import Tally
from tests.rocketmq.drivers import Driver, command_of
from tests.rocketmq.observed import real_broker
from tests.support.rocketmq import remoting_cluster
from tests.support.toolchains import ROOT, compile_maven
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.soak, pytest.mark.needs_java, pytest.mark.needs_root]


def send_each_kind(driver, name):
    """Return the bodies that must be handled. Two transactions stay in doubt."""
    kinds = {"plain": {}, "flaky": {}, "delayed": {"level": 3}}
    kinds |= {each: {"mode": "transaction"} for each in ("commit", "rollback silent", "commit silent")}
    for kind, options in kinds.items():
        driver("send", name=name, topic=TOPIC, body=f"{kind} {name}", **options)
    return {f"{kind} {name}" for kind in kinds if not kind.startswith("rollback")}


def migrate(folder, stack):
    old_address = stack.enter_context(real_broker(folder / "rocketmq"))
    # Step 1
    cluster, new_address = stack.enter_context(remoting_cluster(folder / "tallymq", 1))
    stack.enter_context(Tally(cluster.url)).admin.create_topic(TOPIC, queues=8)
    old, new = (stack.enter_context(Driver("java5", folder, True, endpoints=at)) for at in (old_address, new_address))
    for name in ("stays", "moves"):
        # The topic has no route before its first send, so the producer warms up on the template.
        old("producer", name=name, group="shop", topic="TBW102")
    old("send", name="stays", topic=TOPIC, body="first")
    # Step 2
    new("push", name="new", group="readers", topic=TOPIC)
    # Step 3, with a backlog, a delayed message and transactions in doubt on RocketMQ
    expected = {"first"} | send_each_kind(old, "moves")
    old("shutdown", name="moves")
    new("producer", name="moved", group="shop", topic=TOPIC)
    expected |= send_each_kind(new, "moved")
    # Steps 4 and 5
    old("push", name="old", group="readers", topic=TOPIC)
    handled = set()

    def is_drained():
        pushed = old.printed("pushed") + new.printed("pushed")
        handled.update(each["body"] for each in pushed if each["retries"] or "flaky" not in each["body"])
        return handled >= expected

    wait_for("every committed message", is_drained, 240, pause_s=1)
    assert handled == expected
    assert "stays" in {each["client"] for each in old.printed("checked")}


def test_a_move_loses_no_backlog_retry_delayed_message_or_transaction_in_doubt(tmp_path):
    compile_maven(HERE / "server")
    command_of("java5")
    command = ["unshare", "--net", sys.executable, "-m", "tests.rocketmq.test_migration", str(tmp_path)]
    assert subprocess.run(command, env={**os.environ, "PYTHONPATH": str(ROOT)}, check=False).returncode == 0


if __name__ == "__main__":
    with ExitStack() as resources:
        migrate(Path(sys.argv[1]), resources)
