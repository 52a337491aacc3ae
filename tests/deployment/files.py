"""Reads and renders what is in packaging/, and the commands of the runbooks. Rendering contacts no server."""

import json
import os
import re
import shlex
import subprocess
from pathlib import Path

import yaml

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "packaging/helm/tallymq"
DOCKERFILE = ROOT / "packaging/docker/Dockerfile"
ALL_VALUES = ("--values", ROOT / "tests/deployment/all_values.yaml")
POD_VALUES = ("--values", ROOT / "tests/deployment/pod_values.yaml")
NAMESPACE = "mq"
TIMEOUT_S = 180


def run_tool(*command):
    """Run a linter or renderer, without the user's Docker engine and Kubernetes cluster."""
    variables = {**os.environ, "KUBECONFIG": os.devnull, "DOCKER_HOST": f"unix://{os.devnull}"}
    return subprocess.run(command, cwd=ROOT, env=variables, capture_output=True, text=True, timeout=TIMEOUT_S)


def output_of(ran):
    assert ran.returncode == 0, f"{ran.args}: {ran.stdout}{ran.stderr}"
    return ran.stdout


def helm_template(*options, release="tallymq"):
    return run_tool("helm", "template", release, CHART, "--namespace", NAMESPACE, *options)


def render_chart(*options, release="tallymq"):
    """Return the chart's objects by kind and name."""
    objects = yaml.safe_load_all(output_of(helm_template(*options, release=release)))
    return {(each["kind"], each["metadata"]["name"]): each for each in objects}


def render_compose(file="packaging/docker/compose.yaml", *options):
    """Return the compose file's services by name."""
    ran = run_tool("docker-compose", "-f", file, *options, "config", "--format", "json")
    return json.loads(output_of(ran))["services"]


def image_stage(number=-1):
    """Return the argument of each instruction of a stage of the Dockerfile."""
    stages = re.split(r"^FROM ", DOCKERFILE.read_text().replace("\\\n", ""), flags=re.MULTILINE)[1:]
    return dict(re.findall(r"^([A-Z]+) (.*)", stages[number], re.MULTILINE))


def image_environment():
    """Return the image's variables, except its PATH."""
    return dict(each.split("=", 1) for each in shlex.split(image_stage()["ENV"]) if not each.startswith("PATH="))


def runbook(page, heading, language="sh"):
    """Return the command lines under a heading."""
    section = (ROOT / f"docs/runbooks/{page}.md").read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    blocks = re.findall(rf"^```{language}\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)
    return "".join(blocks).replace("\\\n", "").splitlines()
