"""The chart's start script chooses the arguments of `tallymqd` by what is in the pod's volumes."""

import subprocess
import tomllib

import pytest

from tallymq.service.bootstrap.files import settings_text
from tallymq.service.config.settings import AGREED
from tests.deployment.files import CHART, TIMEOUT_S

CONFIG = "--config ./config/mq-0.toml"


def start(folder, command="", **more):
    script = (CHART / "files/start-node.sh").read_text()
    script = script.replace("/etc/tallymq", ".").replace("exec tallymqd", "exec echo")
    variables = {"TALLYMQ_NODE": "mq-0", "TALLYMQ_DATA": "data", "JOIN_ADDRESSES": "mq-1", **more}
    words = ["sh", "-c", script, "start-node.sh", *command.split()]
    return subprocess.run(words, cwd=folder, env=variables, capture_output=True, text=True, timeout=TIMEOUT_S)


@pytest.mark.parametrize(
    ("files", "join_only", "command", "expected"),
    [
        ("", "false", "", (0, CONFIG)),
        ("", "true", "", (2, "")),
        ("join/mq-0", "true", "", (0, "--join mq-1 --token -")),
        ("join/mq-0 server/ca.crt", "true", "", (0, "--tls-ca ./server/ca.crt --join mq-1 --token -")),
        ("data/node.toml data.toml/unwritable", "true", "", (0, "")),
        ("join/mq-0 data/node.json", "true", "", (0, CONFIG)),
        ("join/mq-0", "true", "restore url", (0, f"restore url {CONFIG}")),
        ("data/node.json", "true", "recover", (0, f"recover {CONFIG}")),
        ("data/node.json data/node.toml", "true", "recover", (0, "recover")),
    ],
)
def test_a_pod_bootstraps_joins_or_runs_a_command(tmp_path, files, join_only, command, expected):
    for name in ("config/mq-0.toml", *files.split()):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    ran = start(tmp_path, command, JOIN_ONLY=join_only)
    assert (ran.returncode, ran.stdout.strip()) == expected


@pytest.mark.parametrize(("insecure", "kept"), [("", {"peer_ca"}), ("true", set())])
def test_a_joined_pod_starts_without_the_settings_that_it_inherited(tmp_path, insecure, kept):
    """If this fails for a new key of AGREED, add the key to start-node.sh."""
    (tmp_path / "data").mkdir()
    joined = settings_text(dict.fromkeys(("node", "joins", "peer_ca", "client_ca", *AGREED), 1), ())
    (tmp_path / "data/node.toml").write_text(joined)
    assert start(tmp_path, TALLYMQ_INSECURE=insecure).stdout == "--config data.toml\n"
    assert tomllib.loads((tmp_path / "data.toml").read_text()).keys() == {"node", "joins", "copies", *kept}
    assert (tmp_path / "data/node.toml").read_text() == joined
