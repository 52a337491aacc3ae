"""A node reports its setup, and to operators its settings."""

import json

from tallymq.service.core.access.authorizer import Principal
from tests.support.service.running import running


async def test_only_those_who_may_add_nodes_see_the_settings(tmp_path, authority):
    files = authority.issue("node-1")
    tls = {"peer_certificate": files.certificate, "peer_key": files.key, "peer_ca": files.ca}
    options = {key: str(path) for key, path in tls.items()} | {"operators": "han", "http_hosts": "mq,node-1"}
    async with running(tmp_path, instant=True, peer_ca_key=str(authority.key_path), copies="3", **options) as node:
        _, for_operator = await node.node.parts.admin.nodes.get_node(Principal("han"))
        _, for_others = await node.node.parts.admin.nodes.get_node(Principal("leia"))
    settings = json.loads(for_operator.setup.settings)
    assert (settings["replication_factor"], settings["operators"], settings["peer_ca"]) == (3, ["han"], str(files.ca))
    assert "peer_ca_key" not in settings
    assert (for_others.setup.settings, for_others.setup.http_hosts, for_others.setup.public_listeners) == (
        "",
        ["mq"],
        [],
    )
    assert for_others.setup.authority_end_time_ms == authority.certificate.not_valid_after_utc.timestamp() * 1_000
