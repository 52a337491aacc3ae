"""The recipe for periodic jobs, run from its page by several processes."""

import re
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from tallymq import Tally
from tests.support.nodes import Cluster
from tests.support.waiting import DEADLINE_S, wait_for

PAGE = Path(__file__).resolve().parents[2] / "docs/guides/periodic-jobs.md"


@pytest.mark.long
def test_each_period_has_one_message_and_a_period_without_the_broker_has_none(tmp_path):
    (recipe,) = re.findall(r"```python\n(.*?)```", PAGE.read_text("utf-8"), re.DOTALL)
    output = tmp_path / "handled"

    def handled():
        return set(map(int, output.read_text().split()))

    def wait_for_two_jobs():
        now = time.time()
        wait_for("two further jobs", lambda: sum(start > now for start in handled()) >= 2)

    with Cluster.create(tmp_path / "node", node_count=1) as cluster, output.open("a") as file, ExitStack() as stack:
        cluster.start()
        tally = stack.enter_context(Tally(cluster.url))
        tally.admin.create_group("reporters")
        program = f"{recipe}\nwork(Tally({cluster.url!r}), period_s=1)"
        workers = [
            stack.enter_context(subprocess.Popen([sys.executable, "-I", "-c", program], stdout=file)) for _ in range(3)
        ]
        for worker in workers:
            stack.callback(worker.kill)
        wait_for("all workers", lambda: tally.admin.describe_group("reporters").consumers == len(workers))
        wait_for_two_jobs()

        workers.pop().kill()
        cluster.nodes[0].kill()
        # Each of the two workers holds at most one period in a publish that waits for the broker.
        first = int(time.time()) + 1
        outage = range(first, first + 3)
        wait_for("the end of three periods", lambda: time.time() > outage.stop)
        cluster.start()
        wait_for_two_jobs()

        for worker in workers:
            worker.terminate()
            assert worker.wait(DEADLINE_S) == 0
        messages = tally.receive("reports", broadcast=True, start_at="earliest", idle_timeout_s=0.2)
        stored = [message.json()["start"] for message in messages]
    assert len(stored) == len(set(stored))
    assert handled() <= set(stored)
    assert set(outage) - set(stored)
