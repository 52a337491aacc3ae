"""The chart on a real API server. `test_real_tools.py` runs this in namespaces of its own."""

import json
import os
import secrets
import subprocess
from pathlib import Path

from tests.deployment.files import ALL_VALUES, CHART, NAMESPACE, POD_VALUES, ROOT, TIMEOUT_S, output_of
from tests.support.waiting import wait_for

BUILD_S = 1_500
RETRY_S = 1
API_ADDRESS = "10.76.0.1"
API_SERVER = f"https://{API_ADDRESS}:6443"


def attempt(*command, stdin=""):
    return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=BUILD_S)


def run(*command, stdin=""):
    return output_of(attempt(*command, stdin=stdin)).strip()


def start(name, *command):
    """Start a server, which ends with the namespace."""
    with Path(f"{name}.log").open("w") as log:
        subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def start_api_server(folder, *more_options):
    os.environ["KUBECONFIG"] = str(folder / "config")
    os.environ["KUBECACHEDIR"] = str(folder / "cache")
    token = secrets.token_hex()
    Path("tokens.csv").write_text(f"{token},admin,1,system:masters\n")
    run("openssl", "genrsa", "-out", "accounts.key", "2048")
    # The server refuses to advertise a loopback address.
    run("ip", "address", "add", f"{API_ADDRESS}/32", "dev", "lo")
    options = {
        "etcd-servers": "http://127.0.0.1:2379",
        "bind-address": API_ADDRESS,
        "advertise-address": API_ADDRESS,
        "cert-dir": folder,
        "token-auth-file": "tokens.csv",
        "service-account-key-file": "accounts.key",
        "service-account-signing-key-file": "accounts.key",
        "service-account-issuer": API_SERVER,
        "service-cluster-ip-range": "10.96.0.0/24",
    }
    start("etcd", "etcd")
    start("api-server", "kube-apiserver", *(f"--{name}={value}" for name, value in options.items()), *more_options)
    run("kubectl", "config", "set-cluster", "test", "--server", API_SERVER, "--certificate-authority", "apiserver.crt")
    run("kubectl", "config", "set-credentials", "test", "--token", token)
    run("kubectl", "config", "set-context", "test", "--cluster", "test", "--user", "test", "--namespace", NAMESPACE)
    run("kubectl", "config", "use-context", "test")
    wait_for(
        "the API server", lambda: attempt("kubectl", "get", "--raw", "/readyz").returncode == 0, TIMEOUT_S, RETRY_S
    )


def chart(folder):
    os.environ["PATH"] = f"{ROOT}/build/kubernetes/bin:{os.environ['PATH']}"
    start_api_server(folder)
    run("kubectl", "create", "namespace", NAMESPACE)
    run("kubectl", "label", "namespace", NAMESPACE, "pod-security.kubernetes.io/warn=restricted")
    # The server lacks the Prometheus Operator's kinds.
    values = (*ALL_VALUES, "--set", "serviceMonitor.enabled=false")
    for more in ((), POD_VALUES, ("--set", "tls.enabled=false")):
        objects = run("helm", "template", "tallymq", CHART, *values, *more)
        run("kubectl", "apply", "--dry-run=server", "--validate=strict", "--warnings-as-errors", "-f-", stdin=objects)
    run("helm", "install", "tallymq", CHART, *values)
    # Nothing here would run the hook's pod. The server rejects an upgrade that changes an immutable field.
    run("helm", "upgrade", "tallymq", CHART, "--no-hooks", "--reuse-values", *POD_VALUES)
    stored = json.loads(run("kubectl", "get", "statefulset", "tallymq", "-o", "json"))
    assert stored["spec"]["template"]["spec"]["priorityClassName"] == "urgent"


if __name__ == "__main__":
    assert os.getpid() == 1, "it changes networks and mounts: run it through test_real_tools.py"
    run("ip", "link", "set", "lo", "up")
    chart(Path.cwd())
