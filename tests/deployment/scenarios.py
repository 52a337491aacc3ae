"""The runbooks on real processes. `test_runbooks.py` runs each function here in namespaces of its own."""

import json
import os
import re
import shlex
import sys
from pathlib import Path

from tests.deployment.containers import Engine
from tests.deployment.files import TIMEOUT_S, image_environment, image_stage, render_compose, runbook
from tests.deployment.kubernetes import Kubernetes
from tests.deployment.theseus import Ship
from tests.support.waiting import wait_for

ENTRYPOINT = json.loads(image_stage()["ENTRYPOINT"])
HEALTH_CHECK = json.loads(image_stage()["HEALTHCHECK"].partition(" CMD ")[2])
CURL = "curl --silent --show-error --fail"
UPGRADE = "helm upgrade tallymq packaging/helm/tallymq --reuse-values"


def wait_until_healthy(container):
    container.wait_until("the image's health check", lambda: container.run(*HEALTH_CHECK).returncode == 0)


def expect_strangers_to_be_denied(engine, ca, host):
    command = ("curl", "--silent", "--cacert", ca, f"https://{host}:7072/v1/topics")
    wait_for("a denial", lambda: "UNAUTHENTICATED" in engine.operator.run(*command).stdout, TIMEOUT_S)


def publish(client, options=""):
    client.shell(f"tallymq {options} topic create orders")
    client.shell(f"tallymq {options} message publish orders first-order")


def wait_for_operations(engine):
    engine.operator.shell("""tallymq operation list -o json | jq -e 'all(.stage == "done")'""")


def ship_of_theseus(engine):
    ship = Ship(engine)
    ship.deploy()
    first = ship.served_by(1)
    with ship.transfers():
        assert "only node-1 can sign" in ship.replace(2, by=4, with_key=False)
        ship.make_signer(4)
        # Only the key that node-4 took while running can admit the successor.
        ship.kill(1)
        ship.replace(1, by=5, with_key=True)
        assert "Warning" not in ship.replace(3, by=6, with_key=False)
        for number in (4, 5, 6):
            ship.restart(number)
    assert [ship.served_by(number) for number in (4, 5, 6)] == [first] * 3
    assert ship.signers() == [4, 5]
    assert ship.notices() == []
    assert "first-transfer" in ship.run("tallymq message tail archive").stdout


def compose(engine):
    up, health = runbook("kubernetes", "Docker Compose")
    containers = []
    for name, service in render_compose(up.partition(" -f ")[2].split()[0]).items():
        container = engine.container(name)
        container.environment = image_environment() | service["environment"]
        container.writable = {each["target"]: engine.volume(each["source"]) for each in service["volumes"]}
        container.start(*ENTRYPOINT)
        containers.append(container)
    for container in containers:
        wait_until_healthy(container)
    engine.operator.shell(f"{CURL} http://node-2:7072/v1/topics")
    engine.forward_ports(containers[0])
    assert "3 of 3" in engine.operator.shell(health)
    assert "TallyMQ" in engine.operator.shell(f"{CURL} --location http://localhost:7072/")


def scrape(engine, cluster, workload):
    """Read a pod's metrics as its ServiceMonitor says."""
    (endpoint,) = cluster.objects["ServiceMonitor", workload]["spec"]["endpoints"]
    tls, pod = endpoint["tlsConfig"], f"{workload}-0"
    ca = cluster.secrets[tls["ca"]["secret"]["name"]][tls["ca"]["secret"]["key"]]
    (engine.volume("operator") / "scrape-ca.pem").write_text(ca)
    url = f"{endpoint['scheme']}://{tls['serverName']}:{cluster.port(pod, endpoint['port'])}{endpoint['path']}"
    return engine.operator.shell(f"{CURL} --cacert scrape-ca.pem --connect-to ::{engine.network.addresses[pod]}: {url}")


def chart(engine):
    cluster = Kubernetes(engine)
    cluster.helm_options += ["--set", "serviceMonitor.enabled=true"]
    cluster.follow(runbook("kubernetes", "Installing"))
    for workload, metric in (("tallymq", "tallymq_log_bytes"), ("tallymq-gateway", "tallymq_gateway_ready")):
        expect_strangers_to_be_denied(engine, "tallymq-certs/ca.pem", f"{workload}.mq.svc")
        assert metric in scrape(engine, cluster, workload)
    gateway = f"{CURL} --cacert tallymq-certs/ca.pem -H 'Accept: application/json' https://tallymq-gateway.mq.svc:7072"
    engine.operator.shell(f"{gateway}/health | jq -e '[.nodes[]] == [true, true, true]'")
    cluster.follow(runbook("kubernetes", "Turning on authorization"))
    expect_strangers_to_be_denied(engine, "tallymq-certs/ca.pem", "localhost")
    assert engine.operator.shell("stat --format %a admin.key check.key").split() == ["600", "600"]
    return cluster


def chart_with_a_node_down(engine):
    cluster, link = chart(engine), 'tallymq_peer_connected{peer="tallymq-1"}'
    wait_for("the hook's consent", lambda: cluster.check_upgrade().returncode == 0, TIMEOUT_S)
    secret = cluster.secrets.pop("tallymq-check")
    probed = cluster.check_upgrade()
    assert (probed.returncode, "needs a credential" in probed.stderr) == (0, True), probed.stderr
    cluster.secrets["tallymq-check"] = {"credential": "mistyped"}
    assert "may not be stopped" in cluster.check_upgrade().stderr
    cluster.secrets["tallymq-check"] = secret
    cluster.pods["tallymq-1"].wait_until("its link", lambda: f"{link} 1.0" in scrape(engine, cluster, "tallymq"))
    cluster.pods["tallymq-1"].stop()
    wait_for("the hook's objection", lambda: "could lose the quorum" in cluster.check_upgrade().stderr, TIMEOUT_S)
    wait_for("the alert's metric", lambda: f"{link} 0.0" in scrape(engine, cluster, "tallymq"), TIMEOUT_S)


def chart_with_a_new_ca(engine):
    cluster = Kubernetes(engine)
    cluster.follow(runbook("kubernetes", "Installing")[:2])
    cluster.follow([runbook("kubernetes", "Installing")[2].replace(",gateways.replicas=2", "")])
    cluster.follow(runbook("kubernetes", "Turning on authorization"))
    cluster.follow(runbook("kubernetes", "Adding a node"))
    wait_for_operations(engine)
    cluster.follow(runbook("kubernetes", "Changing the CA"))
    cluster.follow(["kubectl rollout restart statefulset/tallymq"])
    assert "4 of 4" in engine.operator.shell("tallymq --tls-ca new-certs/ca.pem cluster health")


def chart_without_tls_or_quorum(engine):
    cluster = Kubernetes(engine)
    cluster.helm_options += ["--set", "tls.enabled=false"]
    cluster.follow(runbook("kubernetes", "Installing")[2:])
    publish(engine.operator, "--server tallymq-gateway.mq.svc --forwarding always")
    for name in ("tallymq-1", "tallymq-2"):
        cluster.pods[name].stop()
    for name in ("tallymq-0", "tallymq-gateway-0"):
        wait_for(f"{name} is not ready", lambda name=name: not cluster.probe(name, "readinessProbe"), TIMEOUT_S)
        wait_for(f"{name} is alive", lambda name=name: cluster.probe(name, "livenessProbe"), TIMEOUT_S)


def chart_membership(engine):
    cluster = chart(engine)

    def follow(heading, nodes):
        cluster.follow(runbook("kubernetes", heading))
        wait_for_operations(engine)
        assert json.loads(engine.operator.shell("tallymq cluster health -o json"))["nodes_answering"] == nodes

    publish(engine.operator)
    follow("Adding a node", 4)
    cluster.pods["tallymq-1"].stop()
    cluster.follow(["kubectl delete pvc data-tallymq-1", "kubectl delete pod tallymq-1"])
    assert cluster.pods["tallymq-1"].process.wait(TIMEOUT_S) != 0
    follow("Replacing a lost volume", 4)
    follow("Changing settings or the version", 4)
    follow("Removing a node", 3)
    assert "first-order" in engine.operator.shell("tallymq message tail orders")


def chart_scaled_down_by_mistake(engine):
    cluster = Kubernetes(engine)
    cluster.follow(line.replace(",gateways.replicas=2", "") for line in runbook("kubernetes", "Installing"))
    cluster.follow(runbook("kubernetes", "Turning on authorization"))
    # The hook must find the members without a credential.
    del cluster.secrets["tallymq-check"]
    adding = runbook("kubernetes", "Adding a node")
    for lines in (adding, [line.replace("=4", "=5").replace("tallymq-3", "tallymq-4") for line in adding]):
        cluster.follow(lines)
        wait_for_operations(engine)
    engine.operator.shell("tallymq shard add --total 16 --yes")
    cluster.follow([f"{UPGRADE} --set nodes.replicas=3 --no-hooks"])
    assert "without a pod: tallymq-3, tallymq-4" in cluster.check_upgrade().stderr
    for name in ("tallymq-3", "tallymq-4"):
        cluster.pods.pop(name).stop()
    wait_for(
        "a stopped shard", lambda: not all(cluster.probe(pod, "readinessProbe") for pod in cluster.pods), TIMEOUT_S
    )
    cluster.follow([f"{UPGRADE} --set nodes.replicas=5 --wait"])
    assert "5 of 5" in engine.operator.shell("tallymq cluster health")


def chart_with_zones_and_issued_certificates(engine):
    cluster = Kubernetes(engine)
    hosts = ("tallymq.mq.svc", "tallymq-gateway.mq.svc", "*.tallymq-nodes.mq.svc.cluster.local")
    engine.operator.shell(shlex.join(["tallymq", "certs", "web", "--out", "issuer", *(f"--san={h}" for h in hosts)]))
    files = {"tls.crt": "web.pem", "tls.key": "web-key.pem", "ca.crt": "ca.pem"}
    issuer = engine.volume("operator") / "issuer"
    cluster.secrets["issued"] = {key: (issuer / name).read_text() for key, name in files.items()}
    values = "nodes.certificateSecretName=issued,gateways.certificateSecretName=issued,serviceMonitor.enabled=true"
    cluster.helm_options += ["--set", values]
    cluster.follow(line.replace("replicas=2", "replicas=1") for line in runbook("kubernetes", "Installing"))
    assert "tallymq_log_bytes" in scrape(engine, cluster, "tallymq")
    cluster.follow(
        line.replace("tallymq-certs", "issuer") for line in runbook("kubernetes", "Turning on authorization")
    )
    # The operator is now behind a port forward, and cannot resolve the gateways' name.
    application = engine.container("application", directory="/operator")
    application.read_only["/operator"] = engine.volume("operator")
    through_gateway = "--server tallymq-gateway.mq.svc --tls-ca issuer/ca.pem --forwarding always"
    publish(application, f"{through_gateway} --credential-file admin.key")
    cluster.follow(runbook("kubernetes", "Setting zones"))
    engine.operator.shell("""tallymq node list -o json | jq -e 'map(.zone) == ["a", "b", "c"]'""")
    cluster.follow(runbook("kubernetes", "Adding a node"))
    wait_for_operations(engine)
    assert "No zone is set for tallymq-3" in engine.operator.shell("tallymq cluster health")
    engine.operator.shell("tallymq node set-zone tallymq-3=d --yes")
    checks = json.loads(engine.operator.shell("tallymq cluster health -o json"))["checks"]
    assert checks["zones"] == checks["certificates"] == "ok"


def chart_restore_and_recovery(engine):
    source = engine.container("source")
    source.environment = image_environment()
    source.writable[source.directory] = engine.volume("data")
    source.start(*ENTRYPOINT, "--insecure", "--set", "shards=4")
    publish(engine.operator, "--server source")
    engine.operator.shell("tallymq --server source backup create backups")
    source.stop()

    cluster = Kubernetes(engine)
    cluster.helm_options += ["--set", "nodes.mqtt=true"]
    install, first, *rest = runbook("kubernetes", "Restoring a backup")
    cluster.follow([*runbook("kubernetes", "Installing")[:2], install])
    for pod in cluster.pods.values():
        pod.read_only["/mnt/backups"] = engine.volume("operator") / "backups"
    options = re.search(r"--backup \S+ --epoch [\w-]+", cluster.pods["tallymq-0"].shell(first.partition(" -- ")[2]))[0]
    cluster.follow(line.replace("--backup ID --epoch EPOCH", options) for line in rest)
    over_loopback = "mosquitto_pub -h localhost -p 8883 --cafile /etc/tallymq/tls/ca.pem"
    cluster.pods["tallymq-0"].shell(f"{over_loopback} -q 1 -t orders -m new")

    lost = ("tallymq-1", "tallymq-2")
    for name in lost:
        cluster.pods[name].stop()
    cluster.follow(runbook("kubernetes", "Recovering from a lost majority"))
    assert [cluster.pods[name].process.wait(TIMEOUT_S) for name in lost] == [2, 2]
    cluster.follow(runbook("kubernetes", "Turning on authorization"))
    assert "first-order" in engine.operator.shell("tallymq message tail orders")
    for name in lost:
        cluster.follow(line.replace("tallymq-3", name) for line in runbook("kubernetes", "Adding a node")[:2])
        cluster.follow([f"kubectl delete pod {name}"])
        wait_for_operations(engine)
    assert "3 of 3" in engine.operator.shell("tallymq cluster health")


if __name__ == "__main__":
    assert os.getpid() == 1, "it changes networks and mounts: run it through test_runbooks.py"
    os.umask(0o022)
    globals()[sys.argv[1]](Engine(Path(sys.argv[2])))
