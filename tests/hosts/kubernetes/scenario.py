"""Installs the chart as its runbook says, and restarts its pods in three ways while two banks make transfers."""

import json
import os
import shlex
import sys
from pathlib import Path

import yaml

from tests.deployment.files import CHART, ROOT, runbook
from tests.hosts.guest import TIMEOUT_S
from tests.hosts.kubernetes.cluster import HERE, a_cluster, apply, get, run, show, wait_until

IMAGE = f"example.com/tallymq:{yaml.safe_load((CHART / 'Chart.yaml').read_text())['appVersion']}"
NODES = ("tallymq-0", "tallymq-1", "tallymq-2")
TRANSFERS_PER_STEP = 5
ADMIN_KEY = Path("admin.key")


def follow(heading):
    """Run the commands of a section of the runbook."""
    for line in runbook("kubernetes", heading):
        command = shlex.split(line)
        if command[0] == "helm":
            # Helm's five minutes are by the clock outside, which runs far ahead of the guest's.
            command += ["--timeout", f"{TIMEOUT_S}s"]
        if command[:2] == ["helm", "install"]:
            command += ["--values", HERE / "values.yaml"]
        show(*command)


def node_pods():
    return get("pods", "--selector", "app.kubernetes.io/component=node")["items"]


def pod_ids():
    return {pod["metadata"]["uid"] for pod in node_pods()}


def banks_phase():
    return get("pod", "banks")["status"]["phase"]


def count_credits():
    """Return how many transfers have arrived. A failed call ends the banks' pod."""
    phase = banks_phase()
    if phase == "Pending":
        return 0
    log = run("kubectl", "logs", "banks")
    assert phase == "Running", log
    return log.count("credited")


def check_cluster():
    """Check that all nodes are ready, that no container has crashed or failed a probe, and that transfers go on."""
    statuses = [pod["status"]["containerStatuses"][0] for pod in node_pods()]
    assert [status["ready"] for status in statuses] == [True] * len(NODES)
    assert [status["restartCount"] for status in statuses] == [0] * len(NODES)
    enough = count_credits() + TRANSFERS_PER_STEP
    wait_until("transfers", lambda: count_credits() >= enough)


def install():
    Path("packaging").symlink_to(ROOT / "packaging")
    follow("Installing")


def as_administrator(*words):
    """Run a command in a node's pod."""
    script = 'TALLYMQ_CREDENTIAL="$0" exec tallymq "$@"'
    return run("kubectl", "exec", NODES[0], "--", "sh", "-c", script, ADMIN_KEY.read_text(), *words)


def enforce_grants():
    """Give the banks and the upgrade hook their keys. Other pods get only the status without one."""
    recover = ("tallymq", "auth", "recover", "--data", "tallymq-data", "-o", "json")
    ADMIN_KEY.write_text(json.loads(run("kubectl", "exec", NODES[0], "--", *recover))["access_key"])
    as_administrator("auth", "enable")
    as_administrator("topic", "create", "payouts", "--order", "key")
    for user, roles in (("banks", ("producer", "consumer")), ("tallymq-check", ("viewer",))):
        key = json.loads(as_administrator("user", "create", user, "-o", "json"))["access_key"]
        for role in roles:
            as_administrator("acl", "grant", user, "--role", role, "--all")
        run("kubectl", "create", "secret", "generic", user, f"--from-literal=credential={key}")


def start_banks():
    run("kubectl", "create", "configmap", "banks", "--from-file", ROOT / "tests/deployment/banks.py")
    apply((HERE / "banks.yaml").read_text().replace("IMAGE", IMAGE))
    check_cluster()


def delete_a_pod():
    before = pod_ids()
    show("kubectl", "delete", "pod", NODES[0])
    wait_until("a new pod", lambda: pod_ids() - before)
    show("kubectl", "wait", "--for=condition=Ready", f"pod/{NODES[0]}", f"--timeout={TIMEOUT_S}s")
    check_cluster()


def restart_the_stateful_set():
    before = pod_ids()
    show("kubectl", "rollout", "restart", "statefulset/tallymq")
    show("kubectl", "rollout", "status", "statefulset/tallymq")
    assert not pod_ids() & before
    check_cluster()


def upgrade():
    before = pod_ids()
    follow("Changing settings or the version")
    assert get("job", "tallymq-check")["status"]["succeeded"] == 1
    # A hook that cannot ask `ok-to-stop` passes too, but with a warning.
    assert show("kubectl", "logs", "job/tallymq-check") == ""
    assert not pod_ids() & before
    check_cluster()


def compare_the_books():
    print(as_administrator("cluster", "health"), flush=True)
    run("kubectl", "exec", "banks", "--", "sh", "-c", "kill 1")
    wait_until("the banks to stop", lambda: banks_phase() != "Running")
    log = run("kubectl", "logs", "banks")
    assert banks_phase() == "Succeeded", log
    debits, arrivals = json.loads(log.rpartition("ledgers ")[2])
    assert arrivals == debits
    print(len(debits), "transfers arrived", flush=True)


def main(programs, disk):
    assert os.getpid() == 1, "it changes the network: run it through test_kubernetes.py"
    os.environ["PATH"] = os.pathsep.join([programs, str(Path(sys.executable).parent), os.environ["PATH"]])
    with a_cluster(Path(disk), Path.cwd(), IMAGE):
        install()
        enforce_grants()
        start_banks()
        delete_a_pod()
        restart_the_stateful_set()
        upgrade()
        compare_the_books()


if __name__ == "__main__":
    main(*sys.argv[1:])
