"""systemd accepts the example unit, and `tallymqd` accepts the unit's command lines."""

import configparser
import re
import shlex
import subprocess
import sys
from pathlib import Path, PurePosixPath
from string import Template

import pytest

from tallymq.cli.cluster_init import NewCluster
from tallymq.cli.machines import Machine
from tests.support.command_line import read_settings
from tests.support.network import ISOLATED
from tests.support.service.program import ENVIRONMENT

UNIT = Path(__file__).resolve().parents[1] / "packaging" / "systemd" / "tallymqd.service"
LATE_ADDRESS = """
listen = "10.77.0.1:7070"
insecure = true
ballast_bytes = 0
free_bytes_min = 0
"""


def parsed() -> configparser.ConfigParser:
    parser = configparser.ConfigParser(interpolation=None, comment_prefixes=("#", ";"))
    parser.optionxform = str  # type: ignore[assignment,method-assign]
    parser.read(UNIT, encoding="utf-8")
    return parser


def test_the_unit_has_the_sections_of_a_service() -> None:
    assert set(parsed().sections()) == {"Unit", "Service", "Install"}


def test_the_node_starts_after_the_clock_is_set() -> None:
    assert "time-sync.target" in parsed()["Unit"]["After"].split()


@pytest.mark.needs_systemd
def test_systemd_finds_nothing_wrong_with_the_unit(tmp_path: Path) -> None:
    text, replaced = re.subn("/usr/local/bin/tallymqd", sys.executable, UNIT.read_text())
    assert replaced == 2
    unit = tmp_path / UNIT.name
    unit.write_text(text, encoding="utf-8")
    machines = [Machine(name, name, 7070, "") for name in "abc"]
    NewCluster(machines, {"data": "/srv/50% é"}, PurePosixPath("/opt/my mq"), ()).write(tmp_path / "out")
    drop_in = (tmp_path / "out/a/systemd.conf").read_text(encoding="utf-8")
    assert 'ReadWritePaths="/srv/50%% é" "/opt/my mq/certificates"' in drop_in
    (tmp_path / "tallymqd.service.d").mkdir()
    (tmp_path / "tallymqd.service.d/systemd.conf").write_text(drop_in, encoding="utf-8")
    command = ["systemd-analyze", "verify", unit]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert (ran.returncode, ran.stdout + ran.stderr) == (0, "")


@pytest.mark.parametrize(("text", "expected"), [("", "state"), ('data = "{}/own"', "own")])
def test_the_units_directory_applies_only_if_the_settings_name_none(tmp_path: Path, text: str, expected: str) -> None:
    (tmp_path / "node.toml").write_text(text.format(tmp_path), encoding="utf-8")
    variables = {"CONFIG": tmp_path / "node.toml", "STATE_DIRECTORY": tmp_path / "state"}
    _program, *arguments = shlex.split(Template(parsed()["Service"]["ExecStart"]).substitute(variables))
    assert read_settings(arguments).data == tmp_path / expected


def command_of(key: str, folder: Path) -> list[str]:
    variables = {"CONFIG": folder / "node.toml", "STATE_DIRECTORY": folder / "state"}
    _program, *arguments = shlex.split(Template(parsed()["Service"][key]).substitute(variables))
    return [sys.executable, "-P", "-m", "tallymq.service.entry", *arguments]


def run(*command: str, **variables: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, env=ENVIRONMENT | variables, capture_output=True, text=True, timeout=120)


def test_the_unit_checks_the_command_that_it_starts() -> None:
    service = parsed()["Service"]
    assert service["ExecStartPre"] == f"{service['ExecStart']} --check"


def test_the_unit_restarts_after_every_failure_and_after_an_early_reload() -> None:
    unit = parsed()
    assert unit["Service"]["Restart"] == "on-failure"
    assert "RestartPreventExitStatus" not in unit["Service"]
    assert unit["Unit"]["StartLimitIntervalSec"] == "0"
    assert unit["Service"]["RestartForceExitStatus"] == "SIGHUP"


@pytest.mark.long
def test_the_units_check_fails_for_a_misspelt_setting(tmp_path: Path) -> None:
    (tmp_path / "node.toml").write_text("nonsense = 1\n", encoding="utf-8")
    checked = run(*command_of("ExecStartPre", tmp_path))
    assert checked.returncode == 2
    assert "line 1: unknown key 'nonsense'" in checked.stderr


@pytest.mark.soak
@pytest.mark.needs_root
def test_a_missing_address_passes_the_check_and_fails_each_start_until_it_comes(tmp_path: Path) -> None:
    (tmp_path / "node.toml").write_text(LATE_ADDRESS, encoding="utf-8")
    check = shlex.join(command_of("ExecStartPre", tmp_path))
    start = shlex.join(command_of("ExecStart", tmp_path))
    boot = f"""
        ip link set lo up
        {check} >/dev/null; echo "check $?"
        {start}; echo "start $?"
        ip address add 10.77.0.1/32 dev lo
        head -n 1 <({start})
    """
    booted = run(*ISOLATED, "bash", "-c", boot)
    checked, started, ready = booted.stdout.splitlines()
    assert (checked, started) == ("check 0", "start 2")
    assert "warning: listen is 10.77.0.1:7070, but this machine has no such address" in booted.stderr
    assert "cannot listen on 10.77.0.1:7070: this machine has no such address" in booted.stderr
    assert "is ready on 10.77.0.1:7070" in ready
