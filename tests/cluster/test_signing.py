"""A running node takes and drops the CA's key, and signs the names that the nodes share."""

import signal

import pytest

from tallymq.cli.authority import Authority
from tallymq.service.auth.certificates import host_names
from tests.support.nodes import Cluster
from tests.support.operating import END_S, Operated
from tests.support.waiting import wait_for


def reload_with(node, text):
    (node.folder / "node.toml").write_text(text)
    node.process.send_signal(signal.SIGHUP)


@pytest.mark.long
def test_a_node_that_took_the_key_while_running_signs_the_shared_names(tmp_path):
    with Cluster.create(tmp_path, settings={"free_bytes_min": 0}, operator="han") as cluster:
        operated, authority = Operated(tmp_path, cluster), Authority.open(tmp_path / "certs")
        key_line = f'peer_ca_key = "{authority.key_path}"\n'
        for node in cluster.nodes:
            authority.issue(node.name, ["mq.example.com", "192.0.2.9", f"alias-of-{node.name}"], days=365)
            file = node.folder / "node.toml"
            file.write_text(file.read_text().replace(key_line, ""))
        cluster.start()
        leader = cluster.wait_leaders()[0]
        signer = next(node for node in cluster.nodes if node.name != leader)
        without_key = (signer.folder / "node.toml").read_text()

        def wait_for_plan(text):
            plan = ("node", "remove", leader, "--dry-run")
            wait_for(text, lambda: text in operated.tallymq(*plan).stdout, END_S)

        reload_with(signer, without_key + key_line)
        wait_for("the mistake in the log", lambda: "above the first [[members]]" in signer.log.read_text(), END_S)
        reload_with(signer, key_line + without_key)
        wait_for_plan(f"only {signer.name} can sign")
        reload_with(signer, without_key)
        wait_for_plan("no reachable voter of shard 0 can sign")
        reload_with(signer, key_line + without_key)
        wait_for_plan(f"only {signer.name} can sign")

        operation, joining = operated.begin("add", "node-4")
        new = operated.machine("node-4", joining)
        new.arguments += signer.certificates.words
        cluster.nodes.append(new)
        new.start()
        operated.wait(operation)
        names = host_names(new.data / "certificates/node.pem")
        assert names == {"node-4", "mq.example.com", "192.0.2.9", "localhost", "127.0.0.1", "::1"}
