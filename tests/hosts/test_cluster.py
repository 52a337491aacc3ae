"""The deployment runbook on three machines, each with its own systemd."""

import re

import pytest

from tests.deployment.files import runbook
from tests.hosts.machines import Machines
from tests.hosts.transfers import transfers

pytestmark = [pytest.mark.soak, pytest.mark.needs_qemu]

SETTINGS = "/etc/tallymq/node.toml"
MISSPELL = """sed -i '1i check_after = "10s"'"""
CORRECT = "sed -i '/^check_after /d'"
JOURNAL = "journalctl --unit tallymqd --output cat"
AS_ADMINISTRATOR = "export TALLYMQ_CREDENTIAL_FILE=admin.key\n"


@pytest.fixture(scope="module")
def deployed(host):
    """A cluster with TLS, authorization and the banks' users."""
    machines = Machines(host)
    init, _without_systemd, save_context, health = runbook("deployment", "Three machines")
    host.run(init)
    for number in (1, 2, 3):
        machines.add(number, f"tallymq-cluster/node-{number}")
    for number in (1, 2, 3):
        assert machines.install_node(number).returncode == 0
    host.run(save_context)
    host.wait_until(health)
    recover, enable = runbook("deployment", "Turning on authorization")
    machines.run(3, recover)
    host.run("scp root@mq3.example.com:admin.key .")
    host.run(enable)
    host.run("\n".join(runbook("deployment", "Connecting the applications")))
    return machines


@pytest.fixture
def machines(deployed):
    yield deployed
    for number in (1, 2, 3):
        deployed.attempt(number, f"{JOURNAL} --lines 10")


def wait_until_healthy(host):
    host.wait_until(f"{AS_ADMINISTRATOR}tallymq cluster health")


def the_runbooks_client():
    client = "\n".join(runbook("deployment", "Connecting the applications", "python"))
    return re.sub(r'postgresql://[^"]*', "sqlite:///a.db", client).replace("ca.pem", "tallymq-cluster/ca.pem")


def roll(host, patience_s=300):
    """Run the runbook's rolling restart, and return its exit code."""
    script = "\n".join(runbook("deployment", "Rolling restart"))
    assert "timeout 300" in script
    host.write("/srv/roll.sh", script.replace("timeout 300", f"timeout {patience_s}"))
    return host.attempt(f"{AS_ADMINISTRATOR}sh roll.sh").returncode


def test_transfers_go_on_through_a_reload_a_kill_and_the_rolling_restart(host, machines):
    with transfers(host, the_runbooks_client()):
        killed = machines.pid_of_node(1)
        machines.run(1, f"systemctl reload tallymqd; kill -KILL {killed}")
        host.wait_until("curl --silent --fail --cacert tallymq-cluster/ca.pem https://mq1.example.com:7072/health")
        before = [machines.pid_of_node(number) for number in (1, 2, 3)]
        assert roll(host) == 0
    for number, pid in enumerate(before, start=1):
        assert machines.pid_of_node(number) != pid


def test_the_rolling_restart_leaves_a_node_with_a_misspelt_setting_running(host, machines):
    before = machines.pid_of_node(1)
    machines.run(1, f"{MISSPELL} {SETTINGS}")
    code = roll(host)
    machines.run(1, f"{CORRECT} {SETTINGS}")
    assert code != 0
    assert machines.pid_of_node(1) == before


def test_the_rolling_restart_stops_at_a_node_with_a_mistyped_address(host, machines):
    before = machines.pid_of_node(2)
    machines.run(1, f"""sed -i.right 's/^listen = .*/listen = "10.77.0.111:7070"/' {SETTINGS}""")
    code = roll(host, patience_s=20)
    journal = machines.run(1, JOURNAL)
    machines.run(1, f"cat {SETTINGS}.right >{SETTINGS}")
    wait_until_healthy(host)
    assert code != 0
    assert "cannot listen on 10.77.0.111:7070" in journal
    assert machines.pid_of_node(2) == before


def test_a_new_node_fails_its_start_with_a_misspelt_setting_and_joins_without_it(host, machines):
    add, _wait_for_moves = runbook("growth", "Add nodes")
    added = host.run(f"{AS_ADMINISTRATOR}{add} 2>&1")
    host.run(f"{MISSPELL} node-4/node.toml")
    machines.add(4, "node-4")
    assert machines.install_node(4).returncode != 0
    assert "unknown key 'check_after'" in machines.run(4, JOURNAL)
    machines.run(4, f"{CORRECT} {SETTINGS}; systemctl restart tallymqd")
    host.run(AS_ADMINISTRATOR + re.search(r"tallymq operation wait \d+", added)[0])
    # The check before a start takes another path once the node has joined.
    machines.run(4, "systemctl restart tallymqd")
    wait_until_healthy(host)
