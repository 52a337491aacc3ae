"""Nodes join, and health passes, in the middle of an upgrade from the last release."""

import json
import signal

import pytest

from tests.compatibility.releases import code_of, run_python
from tests.support.nodes import Cluster
from tests.support.operating import END_S, Operated
from tests.support.releases import LATEST_RELEASE
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.needs_release, pytest.mark.soak]


@pytest.mark.parametrize("is_signer_upgraded", [True, False])
def test_nodes_of_both_releases_join_a_mixed_cluster(tmp_path, is_signer_upgraded):
    release = code_of(LATEST_RELEASE)
    with Cluster.create(tmp_path, settings={"free_bytes_min": 0}, operator="han") as cluster:
        operated = Operated(tmp_path, cluster)
        old, upgraded, other = cluster.nodes
        old.environment = other.environment = release
        key_line = f'peer_ca_key = "{tmp_path / "certs/ca-key.pem"}"\n'
        for node in (other, old if is_signer_upgraded else upgraded):
            file = node.folder / "node.toml"
            assert key_line in file.read_text()
            file.write_text(file.read_text().replace(key_line, ""))
        cluster.start()

        def join(*words, code):
            operation, joining = operated.begin(*words)
            new = operated.machine(words[-1], joining)
            new.arguments += old.certificates.words
            new.certificates = old.certificates
            new.environment = code
            cluster.nodes.append(new)
            new.start()
            operated.wait(operation)

        def wait_for_health():
            wait_for("health", lambda: operated.tallymq("cluster", "health").returncode == 0, END_S, pause_s=1)

        join("add", "node-4", code=release if is_signer_upgraded else {})
        wait_for_health()
        assert json.loads(run_python(release, *operated.command("cluster", "health")[1:]))["healthy"]

        # The peers of both releases get the announcement that follows.
        file = upgraded.folder / "node.toml"
        file.write_text(file.read_text().replace(key_line, "") if is_signer_upgraded else key_line + file.read_text())
        upgraded.process.send_signal(signal.SIGHUP)
        wait_for("the reload", lambda: "signs certificates" in upgraded.log.read_text(), END_S)

        other.kill()
        join("replace", other.name, "node-5", code={})
        wait_for_health()
        assert "announcing the CA's key stopped" not in upgraded.log.read_text()
