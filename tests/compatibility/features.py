"""Records a node that uses every optional feature, its backup, and the node that it mirrors."""

import json
from collections.abc import Mapping
from pathlib import Path

from tests.compatibility import archives
from tests.compatibility.directories import PHASES
from tests.compatibility.endpoint import Endpoint
from tests.compatibility.feature_scenario import ENDPOINT_PORT, HOST, SOURCE, SOURCE_PORT
from tests.compatibility.releases import run_python
from tests.support.clocks import clock_at
from tests.support.nodes import Cluster, Node
from tests.support.ports import free_port
from tests.support.receiver import SECRET

SOURCE_SETTINGS = archives.SETTINGS | {"cluster": "source", "shards": 1}


def turn_on_features(node: Node, environment: Mapping[str, str]) -> tuple[str, int]:
    """Give a node the settings that the features need, and return its MQTT address and its remoting port."""
    secrets, mqtt, remoting = node.folder / "secrets.key", f"127.0.0.1:{free_port()}", free_port()
    secrets.write_text("k" * 32)
    settings = {"SECRETS_KEY": secrets, "LISTEN_MQTT": mqtt, "WEBHOOK_TARGETS": f"{HOST}:{ENDPOINT_PORT}"}
    settings["LISTEN_ROCKETMQ_REMOTING"] = f"127.0.0.1:{remoting}"
    node.environment = {**environment, **{f"TALLYMQ_{name}": str(value) for name, value in settings.items()}}
    return mqtt, remoting


def create_source(folder: Path, environment: Mapping[str, str]) -> Cluster:
    """Configure the mirror's source, at the address that the mirror has stored."""
    source = Cluster.create(folder / "source", 1, SOURCE_SETTINGS | {"listen": SOURCE}, hosts=[HOST])
    source.nodes[0].client_port, source.nodes[0].environment = SOURCE_PORT, environment
    return source


def record(code: dict[str, str], scratch: Path, output: Path) -> None:
    environment = code | clock_at(archives.RECORDED_AT)
    with (
        Endpoint(HOST, ENDPOINT_PORT),
        archives.cluster_to_record(scratch, environment, 1) as cluster,
        create_source(scratch, environment) as source,
    ):
        (node,), file = cluster.nodes, scratch / "scenario.json"
        addresses = {"grpc": node.client_address, "http": f"{node.host}:{node.metrics_port}"}
        addresses["mqtt"], addresses["remoting"] = turn_on_features(node, environment)
        file.write_text(json.dumps(addresses | {"notes": {}}))
        (scratch / "webhook.secret").write_text(SECRET)
        source.nodes[0].wrapper = archives.ANONYMOUS
        source.nodes[0].start()
        for phase in PHASES:
            assert not node.is_running or node.stop() == 0
            node.start()
            for each in (node, *source.nodes):
                each.wait_ready()
            run_python(environment, "-m", "tests.compatibility.feature_scenario", phase, file)
        notes = json.loads(file.read_bytes())["notes"]
        operator = environment | {"TALLYMQ_SERVER": node.client_address, "TALLYMQ_CREDENTIAL": notes["administrator"]}
        run_python(operator, "-m", "tallymq.cli", "backup", "create", scratch / "backup")
    archives.pack(cluster, {}, notes, output / "features.tar.xz", source.nodes[0].data, scratch / "backup")
