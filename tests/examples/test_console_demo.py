"""`make demo-console` keeps traffic flowing through all its faults, frees disk space, and leaves nothing behind."""

import json
import os
import re
import runpy
import signal
import subprocess
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import psutil
import pytest

from tallymq import Tally
from tests.support.demo import BANK, PATIENCE_S
from tests.support.waiting import wait_for


def read(address):
    with urllib.request.urlopen(address, timeout=PATIENCE_S) as reply:
        return reply.read().decode()


@pytest.mark.soak
def test_the_demo_runs_every_fault_and_ends_on_ctrl_c(tmp_path):
    said, folder = tmp_path / "said.txt", tmp_path / "temporary"
    folder.mkdir()
    variables = {**os.environ, "PYTHONPATH": str(BANK), "TMPDIR": str(folder)}
    command = [sys.executable, str(BANK / "console_demo.py"), "--speed", "20"]
    with said.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output, env=variables) as demo:
        try:
            wait_for("all faults", lambda: "node-3 is back" in said.read_text() or demo.poll() is not None, PATIENCE_S)
            assert demo.poll() is None, said.read_text()
            console = re.search(r"Open (\S+)", said.read_text())[1]
            groups = ("bank-a", "bank-b", "statements", "fraud-check", "sms")
            wait_for("flows", lambda: all(f">{each}<" in read(f"{console}console/map") for each in groups), PATIENCE_S)
            assert json.loads(read(f"{console}v1/history"))["samples"]
            children = psutil.Process(demo.pid).children()
        finally:
            demo.send_signal(signal.SIGINT)
    assert demo.returncode == 0
    assert ([each for each in children if each.is_running()], list(folder.iterdir())) == ([], [])


@pytest.mark.soak
def test_the_demos_nodes_free_the_space_of_expired_messages(tmp_path):
    nodes = runpy.run_path(str(BANK / "node.py"))["cluster_of"](tmp_path, 3)

    def log_mib(node):
        return float(re.search(r"^tallymq_log_bytes (\S+)", read(f"{node.console}metrics"), re.MULTILINE)[1]) / 2**20

    try:
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda node: node.start(), nodes))
        with Tally(f"tally://{nodes[0].address}", timeout_s=PATIENCE_S) as tally:
            tally.admin.create_topic("transfers", retention="1s")
            for _ in range(96):
                tally.publish("transfers", bytes(512 << 10))
        wait_for("48 MiB of log to shrink", lambda: max(map(log_mib, nodes)) <= 32, PATIENCE_S, pause_s=1)
        with Tally(f"tally://{nodes[0].address}", timeout_s=PATIENCE_S) as tally:
            assert sum(each.first_offset for each in tally.admin.describe_topic("transfers").queues) >= 32
    finally:
        for node in nodes:
            node.kill()
