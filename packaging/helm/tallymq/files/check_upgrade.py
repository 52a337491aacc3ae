"""Fails if a rollout would stop a node that the cluster needs. The arguments are the future pods' URLs, by ordinal.

Every member must keep its pod. The members are read from the nodes' metrics, which need no credential and no quorum.

With `podManagementPolicy: Parallel`, the StatefulSet controller replaces pods from the highest ordinal down. It waits
for those above the next one, but ignores those below it and the disruption budget. So a rollout is safe only if no
healthy pod is above one that is down. That still admits the upgrade that repairs a broken last pod.

If all pods are up, `tallymq node ok-to-stop` must also agree for each, because a probe misses a lagging replica.
"""

import http.client
import json
import os
import re
import ssl
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

TIMEOUT_S = 10
HEALTHY, DOWN, SILENT = "is healthy", "is down", "does not answer"
ATTEMPTS = 3
"""A leadership transfer can cause a refusal that lasts only a moment."""
UNCHANGED = "Nothing was changed. `--no-hooks` skips this check."
ACCESS_HINT = "The hook must reach port 7070, and with authorization it needs a credential: see the runbook."
SECRET = Path("/etc/tallymq/check")
NOT_ALLOWED = 6
"""The exit code of a command that lacks a credential."""
PEER_METRIC = re.compile(r'^tallymq_peer_connected[{]peer="([^"]+)"[}] ([01])', re.MULTILINE)


@dataclass
class Pod:
    """What a pod says of itself. `peers` has the other members, and whether it is connected to each."""

    name: str
    state: str
    only_lacks_leaders: bool = False
    peers: dict[str, bool] = field(default_factory=dict)


def fetch(url: str, path: str) -> tuple[int, str]:
    """Get a page as the kubelet does: without a credential, and without verifying the certificate."""
    scheme, address, *_ = urlsplit(url)
    if scheme == "https":
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
        connection = http.client.HTTPSConnection(address, timeout=TIMEOUT_S, context=tls)
    else:
        connection = http.client.HTTPConnection(address, timeout=TIMEOUT_S)
    try:
        connection.request("GET", path, headers={"Accept": "application/json"})
        response = connection.getresponse()
        return response.status, response.read().decode()
    finally:
        connection.close()


def probe(url: str) -> Pod:
    """Ask a pod for its health and its peers. A pod's name is that of its node."""
    name = str(urlsplit(url).hostname).partition(".")[0]
    try:
        status, health = fetch(url, "/health")
        _, metrics = fetch(url, "/metrics")
    except TimeoutError:
        return Pod(name, SILENT)
    except OSError, http.client.HTTPException:
        return Pod(name, DOWN)
    peers = {peer: value == "1" for peer, value in PEER_METRIC.findall(metrics)}
    return Pod(name, HEALTHY if status == http.HTTPStatus.OK else DOWN, only_lacks_leaders(health), peers)


def only_lacks_leaders(health: str) -> bool:
    """Return whether a page /health names no other fault than shards without a leader."""
    try:
        details = json.loads(health)
        return "state" not in details and all(each["health"] in ("ok", "no leader") for each in details["shards"])
    except ValueError, KeyError:
        return False


def scale_objection(pods: list[Pod]) -> str:
    """Return why these pods are too few, or "". Members outside the StatefulSet need no pod."""
    # A pod that is not healthy may have missed a removal.
    informed = [pod for pod in pods if pod.state == HEALTHY] or pods
    prefix = pods[0].name.removesuffix("0")
    suffixes = {peer.removeprefix(prefix) for pod in informed for peer in pod.peers if peer.startswith(prefix)}
    dropped = sorted(int(each) for each in suffixes if each.isdigit() and int(each) >= len(pods))
    if not dropped:
        return ""
    names = ", ".join(f"{prefix}{ordinal}" for ordinal in dropped)
    return (
        f"nodes.replicas={len(pods)} leaves members without a pod: {names}. Set nodes.replicas={dropped[-1] + 1}, or "
        "first run `tallymq node remove` for each. Without --reuse-values, `helm upgrade` may reset the value."
    )


def rollout_objection(pods: list[Pod]) -> str:
    """Like `objection`, but admit the return of the last pods, without which the others have leaderless shards."""
    absent = {pod.name for pod in pods if pod.state != HEALTHY and not pod.peers}

    def waits_for_absent(pod: Pod) -> bool:
        disconnected = {peer for peer, is_connected in pod.peers.items() if not is_connected}
        return pod.only_lacks_leaders and bool(disconnected) and disconnected <= absent

    if not objection([HEALTHY if waits_for_absent(pod) else pod.state for pod in pods]):
        return ""
    return objection([pod.state for pod in pods])


def objection(states: list[str]) -> str:
    """Return why the rollout must not begin, or ""."""
    if HEALTHY not in states and SILENT in states:
        return "The state of the nodes is unknown. Network policies must let this pod reach their port 7072."
    if any(state != HEALTHY for state in states[: states.count(HEALTHY)]):
        return "A rollout would restart a healthy node while another is down, and could lose the quorum. Repair it."
    return ""


def cli_environment() -> dict[str, str]:
    """Return the environment with the credential and the client certificate of the hook's Secret, if it has them."""
    environment = dict(os.environ)
    if (SECRET / "credential").exists():
        environment["TALLYMQ_CREDENTIAL"] = (SECRET / "credential").read_text(encoding="utf-8").strip()
    if (SECRET / "tls.crt").exists():
        environment |= {"TALLYMQ_TLS_CERT": str(SECRET / "tls.crt"), "TALLYMQ_TLS_KEY": str(SECRET / "tls.key")}
    return environment


def reasons_in(output: str) -> list[str] | None:
    """Return the reasons against a stop that the command printed, or None if it gave no answer.

    Shards with too few voters stop at every restart, so they cannot be a reason to wait.
    """
    try:
        return [each["message"] for each in json.loads(output)["reasons"] if each["check"] != "redundancy"]
    except ValueError, KeyError:
        return None


def why_not_stop(servers: str, node: str) -> str:
    """Return a line that says why a node may not be stopped, or ""."""
    command = ["tallymq", "--server", servers, "-o", "json", "node", "ok-to-stop", node]
    for _ in range(ATTEMPTS):
        ran = subprocess.run(command, env=cli_environment(), capture_output=True, text=True, check=False)  # noqa: S603
        if (reasons := reasons_in(ran.stdout)) == []:
            return ""
        if ran.returncode == NOT_ALLOWED and not any(SECRET.glob("*")):
            # A new installation has no user for the hook yet, and must stay upgradable.
            sys.stderr.write(f"Warning: {node} was only probed. {(ran.stderr or ran.stdout).strip()} {ACCESS_HINT}\n")
            return ""
    return f"{node} may not be stopped. {' '.join(reasons or [(ran.stderr or ran.stdout).strip(), ACCESS_HINT])}\n"


def stop_objection(urls: list[str]) -> str:
    """Return why some pod may not be stopped, or ""."""
    hosts = [str(urlsplit(url).hostname) for url in urls]
    ask = partial(why_not_stop, ",".join(f"{host}:7070" for host in hosts))
    pool = ThreadPoolExecutor(3)
    found = next(filter(None, pool.map(ask, [host.partition(".")[0] for host in hosts])), "")
    pool.shutdown(cancel_futures=True)
    return found


def main(urls: list[str]) -> str | None:
    """Return the error, if there is one."""
    with ThreadPoolExecutor(16) as pool:
        pods = list(pool.map(probe, urls))
    if reason := scale_objection(pods):
        return f"{reason} {UNCHANGED}"
    states = [pod.state for pod in pods]
    if reason := rollout_objection(pods):
        found = "".join(f"{url} {state}.\n" for url, state in zip(urls, states, strict=True))
        return f"{found}{reason} {UNCHANGED}"
    if set(states) == {HEALTHY} and (reason := stop_objection(urls)):
        return f"{reason}{UNCHANGED}"
    return None


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
