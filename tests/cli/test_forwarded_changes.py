"""With client certificates, an operator removes and replaces nodes through a gateway, and no other client can."""

import json

import pytest

from tests.support.gateways import running_gateways
from tests.support.nodes import Cluster
from tests.support.operating import Operated
from tests.support.secure import Certificates

pytestmark = pytest.mark.long


@pytest.mark.soak
def test_the_client_s_certificate_decides_about_forwarded_node_changes(tmp_path, monkeypatch):
    monkeypatch.setenv("TALLYMQ_FORWARDING", "always")
    settings = {"free_bytes_min": 0, "ballast_bytes": 0, "segment_bytes": 4 << 20}
    settings["peer_ca_key"] = str(tmp_path / "certs" / "ca-key.pem")
    with Cluster.create(tmp_path, 4, settings, operator="alice") as cluster:
        cluster.start()
        follower = next(node for node in cluster.nodes[:3] if node.name != cluster.wait_leaders()[0])
        with running_gateways(cluster) as (gateway,):
            for entry in (follower, gateway):
                operator = Operated(tmp_path, Cluster([entry]))
                number, joining = operator.begin("replace", "node-4", f"new-{entry.name}")
                assert joining.token
                operator.ask("operation", "cancel", str(number), "--yes")
                alice, entry.certificates = entry.certificates, Certificates(tmp_path / "certs", "node-1")
                denied = operator.tallymq("node", "remove", "node-4", "--yes")
                entry.certificates = alice
                assert json.loads(denied.stderr.splitlines()[-1])["error"]["name"] == "NOT_AN_OPERATOR"
            operator.wait(operator.begin("remove", "node-4")[0])
