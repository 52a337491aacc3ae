"""The README's example and the tutorial work as they are written."""

import json
import os
import re
import shlex
import subprocess
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.support.nodes import Cluster
from tests.support.sdk.banks import balance
from tests.support.waiting import wait_for

ROOT = Path(__file__).resolve().parents[1]
SCRIPTS = Path(sys.executable).parent


class Terminal:
    """Runs the commands of a page in a folder that holds the page's Python files."""

    def __init__(self, page, cluster, folder):
        self.text = (ROOT / page).read_text(encoding="utf-8")
        environment = {name: value for name, value in os.environ.items() if not name.startswith("TALLYMQ_")}
        self._options = {"cwd": folder, "env": environment | {"TALLYMQ_SERVER": cluster.addresses}, "text": True}
        for code in self.blocks("python"):
            name = code.partition("\n")[0].removeprefix("# ")
            (folder / name).write_text(code.replace("tally://localhost:7070", cluster.url), encoding="utf-8")

    def blocks(self, language):
        return re.findall(rf"^```{language}\n(.*?)^```$", self.text, re.MULTILINE | re.DOTALL)

    def run(self, block):
        """Run each line, and return the output of the last."""
        for command in block.splitlines():
            ran = subprocess.run(words(command), capture_output=True, timeout=120, check=False, **self._options)
            assert ran.returncode == 0, ran.stderr
            assert not (command.startswith("python") and ran.stderr), ran.stderr
        return ran.stdout

    @contextmanager
    def running(self, command, **options):
        assert f"`{command}`" in self.text
        with subprocess.Popen(words(command), stdout=subprocess.PIPE, **options, **self._options) as process:
            try:
                yield process
            finally:
                process.kill()


def words(command):
    name, *arguments = shlex.split(command, comments=True)
    return [SCRIPTS / name, *arguments]


@pytest.fixture
def cluster(tmp_path_factory):
    with Cluster.create(tmp_path_factory.mktemp("node"), node_count=1, settings={"orphan_after_ms": 500}) as made:
        made.start()
        yield made


@pytest.mark.long
def test_the_transfer_runs_as_pasted(cluster, tmp_path):
    terminal = Terminal("README.md", cluster, tmp_path)
    with terminal.running("python transfer.py", stderr=subprocess.STDOUT) as program:
        assert program.stdout.readline() == "bank-b has 1100\n"
        program.terminate()
        assert (program.communicate(timeout=120)[0], program.returncode) == ("", 0)
    with ExitStack() as copies:
        for _ in range(3):
            copies.enter_context(terminal.running("python transfer.py"))
        wait_for("three more credits", lambda: balance(tmp_path / "b.db") >= 1400)
    assert (balance(tmp_path / "a.db"), balance(tmp_path / "b.db")) == (600, 1400)


@pytest.mark.needs_curl
def test_the_curl_lines_create_a_topic_and_publish(cluster, tmp_path):
    address = f"localhost:{cluster.nodes[0].metrics_port}"
    (block,) = Terminal("README.md", cluster, tmp_path).blocks("console")
    for line in block.replace("localhost:7072", address).splitlines():
        if line.startswith("curl "):
            subprocess.run([*shlex.split(line), "--fail"], capture_output=True, timeout=120, check=True)
    receive = f"http://{address}/v1/topics/sales/groups/billing/receive?wait_ms=30000"
    with urllib.request.urlopen(receive, b"", timeout=120) as reply:
        assert [each["json"] for each in json.load(reply)["messages"]] == [{"a": 1}]


def test_the_tutorials_topic_is_granted_by_the_runbook_and_consumed_by_no_example():
    (topic,) = set(re.findall(r'declare_topic\("(\w+)"', (ROOT / "docs" / "tutorial.md").read_text("utf-8")))
    assert f'topic = "{topic}"' in (ROOT / "docs/runbooks/deployment.md").read_text("utf-8")
    later = [*ROOT.glob("docs/guides/*.md"), *ROOT.glob("examples/**/*.py")]
    assert [path.name for path in later if topic in path.read_text("utf-8")] == []


@pytest.mark.long
def test_the_tutorial_runs_as_pasted(cluster, tmp_path):
    terminal = Terminal("docs/tutorial.md", cluster, tmp_path)
    send, dead_letters, crash = terminal.blocks("sh")
    terminal.run(send)
    with terminal.running("python bank_b.py") as receiver:
        assert receiver.stdout.readline() == "hanmeimei has 1100\n"
        wait_for("the dead letter", lambda: "no such account" in terminal.run(dead_letters))
        with ThreadPoolExecutor(3) as threads:
            list(threads.map(terminal.run, [send.splitlines()[0]] * 3))
        wait_for("three more credits", lambda: balance(tmp_path / "b.db") >= 1400)
    # The 100 for the missing account wait in their dead letter.
    assert (balance(tmp_path / "a.db"), balance(tmp_path / "b.db")) == (500, 1400)
    assert "payouts" in terminal.run(crash)
    with terminal.running("python bank_a.py wait"):
        wait_for("the rollback", lambda: "payouts" not in terminal.run(crash.splitlines()[-1]))
