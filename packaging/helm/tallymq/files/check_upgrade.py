"""Fails if a rollout would stop a healthy node while another is down. The arguments are the pods' URLs, by ordinal.

With `podManagementPolicy: Parallel`, the StatefulSet controller replaces pods from the highest ordinal down. It waits
for those above the next one, but ignores those below it and the disruption budget. So a rollout is safe only if no
healthy pod is above one that is down. That still admits the upgrade that repairs a broken last pod.
"""

import http.client
import ssl
import sys
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

TIMEOUT_S = 10
HEALTHY, DOWN, SILENT = "is healthy", "is down", "does not answer"


def state_of(url: str) -> str:
    """Probe a pod as the kubelet does: without a credential, and without verifying its certificate."""
    scheme, address, *_ = urlsplit(url)
    if scheme == "https":
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
        connection = http.client.HTTPSConnection(address, timeout=TIMEOUT_S, context=tls)
    else:
        connection = http.client.HTTPConnection(address, timeout=TIMEOUT_S)
    try:
        connection.request("GET", "/health")
        return HEALTHY if connection.getresponse().status == http.HTTPStatus.OK else DOWN
    except TimeoutError:
        return SILENT
    except (OSError, http.client.HTTPException):
        return DOWN
    finally:
        connection.close()


def objection(states: list[str]) -> str:
    """Return why the rollout must not begin, or ""."""
    if HEALTHY not in states and SILENT in states:
        return "The state of the nodes is unknown. Network policies must let this pod reach their port 7072."
    if any(state != HEALTHY for state in states[: states.count(HEALTHY)]):
        return "A rollout would restart a healthy node while another is down, and could lose the quorum. Repair it."
    return ""


def main(urls: list[str]) -> str | None:
    """Return the error, if there is one."""
    with ThreadPoolExecutor(16) as pool:
        states = list(pool.map(state_of, urls))
    if reason := objection(states):
        found = "".join(f"{url} {state}.\n" for url, state in zip(urls, states, strict=True))
        return f"{found}{reason} Nothing was changed. `--no-hooks` skips this check."
    return None


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
