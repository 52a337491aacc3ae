"""The Dockerfile and the compose file, as far as they can be checked without a container engine."""

import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.deployment.files import DOCKERFILE, ROOT, image_stage, output_of, render_compose, run_tool
from tests.support.paths import PYTHON314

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


@pytest.mark.soak
@pytest.mark.needs_python314
def test_the_build_stage_installs_a_server_from_the_files_that_docker_would_get(tmp_path):
    assert DOCKERFILE.read_text().count("FROM python:3.14-") == 2
    context, target, stage = tmp_path / "context", tmp_path / "installed", image_stage(0)
    context.mkdir()
    for name in (line[1:] for line in (ROOT / ".dockerignore").read_text().splitlines() if line.startswith("!")):
        (shutil.copytree if (ROOT / name).is_dir() else shutil.copy)(ROOT / name, context / name)
    script = f"{stage['ARG']}; {stage['RUN'].replace('/opt/tallymq', str(target))}"
    variables = {**os.environ, "PATH": f"{PYTHON314.parent}:{os.defpath}", "PYTHONSAFEPATH": ""}
    subprocess.run(["sh", "-c", script], cwd=context, env=variables, timeout=1_800, check=True)
    shutil.rmtree(context)
    assert "are valid" in output_of(run_tool(target / "bin/tallymqd", "--check", "--data", tmp_path / "data"))
