"""A data directory with files of another user, as a restore by root leaves it."""

import os
import pwd
import subprocess
import sys
from contextlib import closing

import pytest

from tallymq.raftlog.storage.data_directory import DataDirectory
from tests.support.service.program import ENVIRONMENT, assert_one_sentence
from tests.support.service.running import SECONDS

pytestmark = [pytest.mark.long, pytest.mark.needs_root]

# Another user may be unable to read this checkout, so the test swaps the roles.
AS_ORDINARY_USER = ("setpriv", "--bounding-set=-dac_override,-dac_read_search")


@pytest.fixture
def data(tmp_path):
    folder = tmp_path / "data"
    directory = DataDirectory(folder, node="node-1", cluster="tallymq", shard_count=4, bootstrap_members=["node-1"])
    with closing(directory):
        directory.mark_set_up()
    for name in ("state", "lost+found"):
        (folder / name).mkdir(mode=0o700)
    return folder


def run_without(path, data, *options):
    os.chown(path, pwd.getpwnam("nobody").pw_uid, -1)
    command = [*AS_ORDINARY_USER, sys.executable, "-P", "-m", "tallymq.service", "--data", data, *options]
    command += ["--listen", "127.0.0.1:0", "--listen-metrics", "127.0.0.1:0"]
    return subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True, timeout=SECONDS)


@pytest.mark.parametrize(
    ("name", "options", "code"),
    [("state", [], 1), ("tallymq.lock", ["--check"], 1), pytest.param(".", [], 2, marks=pytest.mark.soak)],
)
def test_the_error_names_the_file_and_its_owner(data, name, options, code):
    ended = run_without(data / name, data, *options)
    assert_one_sentence(ended, code, f"{data / name} belongs to nobody, but tallymqd runs as root")


def test_a_file_that_the_node_does_not_need_may_belong_to_anybody(data):
    assert run_without(data / "lost+found", data, "--check").returncode == 0
