"""A Kubernetes cluster whose one node is a guest. The API server, etcd and the scheduler run outside, at full speed.

Use it only in a process that `ISOLATED` started. The guest then reaches nothing but that process's namespace.
"""

import json
import os
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path

from tests.deployment.files import NAMESPACE, output_of
from tests.deployment.real_tools import API_ADDRESS, start, start_api_server
from tests.hosts.guest import POLL_S, TIMEOUT_S, Guest, Tap
from tests.hosts.kubernetes.build import FOLDER_IN_GUEST
from tests.support.waiting import wait_for

HERE = Path(__file__).parent
TAP = "guest"
VOLUMES = 3


def run(*command, stdin=""):
    ran = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=TIMEOUT_S)
    return output_of(ran).strip()


def show(*command):
    """Run a command, and print its output and the time that it took."""
    print("$", *command, flush=True)
    began = time.monotonic()
    output = run(*command)
    print(f"{output}\n-> after {time.monotonic() - began:.0f} s", flush=True)
    return output


def get(*arguments):
    return json.loads(run("kubectl", "get", *arguments, "--output", "json"))


def apply(manifest):
    run("kubectl", "apply", "--filename", "-", stdin=manifest)


def wait_until(what, look):
    # Each look starts kubectl, and takes CPU from the emulator.
    return wait_for(what, look, TIMEOUT_S, pause_s=10 * POLL_S)


@contextmanager
def a_cluster(disk, folder, image_name):
    """Yield the guest, once it can run pods. `kubectl` and `helm` then use this cluster and an empty namespace."""
    start_control_plane(folder)
    with Guest(disk, folder, memory_mib=6144, tap=Tap(TAP, f"/proc/{os.getpid()}/ns/net")) as guest:
        try:
            join(guest, image_name)
            yield guest
        except BaseException:
            describe(guest)
            raise


def start_control_plane(folder):
    run("ip", "link", "set", "lo", "up")
    run("ip", "tuntap", "add", TAP, "mode", "tap")
    # guest/start.sh gives the guest the next address.
    run("ip", "address", "add", f"{API_ADDRESS}/24", "dev", TAP)
    run("ip", "link", "set", TAP, "up")
    # Nothing outside resolves the guest's name, which `kubectl exec` would otherwise dial.
    # The watch cache needs a later etcd than conda-forge's.
    start_api_server(folder, "--kubelet-preferred-address-types=InternalIP", "--watch-cache=false")
    start("scheduler", "kube-scheduler", "--kubeconfig", folder / "config", "--leader-elect=false", "--secure-port=0")
    run("kubectl", "create", "namespace", NAMESPACE)
    for number in range(VOLUMES):
        apply((HERE / "volume.yaml").read_text().replace("NUMBER", str(number)))


def join(guest, image_name):
    kubeconfig = run("kubectl", "config", "view", "--flatten")
    guest.write(f"{FOLDER_IN_GUEST}/kubeconfig", kubeconfig)
    guest.run(f"{FOLDER_IN_GUEST}/start.sh {image_name}")
    # A node is tainted until it is ready, and a pod needs its namespace's service account.
    wait_until("the node", lambda: any("taints" not in node["spec"] for node in get("nodes")["items"]))
    wait_until("the service account", lambda: get("serviceaccounts")["items"])


def describe(guest):
    """Print what explains a failure, before the guest is gone."""
    show("kubectl", "get", "pods,events", "--output", "wide")
    guest.attempt("journalctl --lines 20 --no-pager")
    print(guest.attempt("tail --lines 30 /var/log/containers/*").stdout, flush=True)
