"""The Dockerfile and the compose file, as far as they can be checked without a container engine."""

import re
import shlex
import sys
from pathlib import Path

import pytest

from tests.deployment.files import DOCKERFILE, output_of, render_compose, run_tool

pytestmark = pytest.mark.long


@pytest.mark.needs_compose
def test_compose_builds_the_image_and_publishes_its_plaintext_ports_on_loopback_only():
    named = render_compose("packaging/docker/compose.yaml", "--profile", "relay", "--profile", "sink")
    assert named.keys() - render_compose().keys() == {"relay", "sink"}
    services = named.values()
    assert {Path(each["build"]["context"], each["build"]["dockerfile"]) for each in services} == {DOCKERFILE}
    ports = [port for each in services for port in each["ports"]]
    assert {port["host_ip"] for port in ports} == {"127.0.0.1"}
    assert len({port["published"] for port in ports}) == len(ports)


def test_the_last_stage_compiles_the_standard_library(tmp_path):
    compiling = re.findall(r"^RUN python3 (.*)", DOCKERFILE.read_text().rpartition("\nFROM ")[2], re.MULTILINE)
    option, code = shlex.split(*compiling)
    # Compiling the real library would take ten seconds.
    (tmp_path / "package").mkdir()
    (tmp_path / "package/module.py").touch()
    small_library = f"import sysconfig; sysconfig.get_path = {{'stdlib': {str(tmp_path)!r}}}.get"
    output_of(run_tool(sys.executable, option, f"{small_library}; {code}"))
    assert any(tmp_path.glob("package/__pycache__/module.*.pyc"))
