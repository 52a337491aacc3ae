"""The Helm chart renders valid objects, and rejects values that cannot work."""

import importlib.metadata
import shutil
import sys
import tomllib

import pytest

from tallymq.cli.database_url import FILE_VARIABLE, URL_VARIABLE
from tallymq.cli.relay import relay
from tallymq.cli.sink import sink
from tests.deployment.files import (
    ALL_VALUES,
    CHART,
    POD_VALUES,
    helm_template,
    image_stage,
    output_of,
    render_chart,
    run_tool,
)
from tests.support.releases import LATEST_RELEASE

pytestmark = [pytest.mark.long, pytest.mark.needs_helm]

IMAGE = ("--set", "image.repository=example.com/tallymq")


@pytest.fixture(scope="module")
def objects():
    return render_chart(*ALL_VALUES)


@pytest.fixture(scope="module")
def customized():
    return render_chart(*ALL_VALUES, *POD_VALUES)


def pod_of(objects, kind="StatefulSet", name="tallymq"):
    return objects[kind, name]["spec"]["template"]["spec"]


def test_helm_lint_finds_nothing():
    assert "0 chart(s) failed" in output_of(run_tool("helm", "lint", "--strict", CHART, *IMAGE))


@pytest.mark.soak
def test_the_objects_match_the_schemas_of_kubernetes(objects, tmp_path, monkeypatch):
    # At 100 MB, it is too large for the development environment.
    package = ("--constraint", "constraints.txt", "kubernetes-validate==1.37.0")
    output_of(run_tool(sys.executable, "-m", "pip", "install", "--no-compile", "--target", tmp_path, *package))
    monkeypatch.syspath_prepend(tmp_path)
    from kubernetes_validate import utils

    plain = render_chart(*IMAGE, "--set", "tls.enabled=false,gateways.replicas=1", release="bank")
    for (kind, _), each in (*objects.items(), *plain.items()):
        if not kind.endswith("Monitor"):
            assert utils.validate(each, utils.latest_version(), strict=True)


def test_pods_run_this_version_as_the_images_user(objects):
    pod = pod_of(objects)
    assert pod["containers"][0]["image"] == f"example.com/tallymq:{importlib.metadata.version('tallymq')}"
    assert "{runAsUser}:{runAsGroup}".format(**pod["securityContext"]) == image_stage()["USER"]


def test_settings_become_variables_in_the_forms_that_a_node_reads(objects):
    variables = {each["name"]: each.get("value") for each in pod_of(objects)["containers"][0]["env"]}
    names = ("PRODUCE_BYTES_MAX", "DRAIN_MS_MAX", "VALIDATE_RECORDS", "OPERATORS")
    assert [variables[f"TALLYMQ_{name}"] for name in names] == ["1073741824", "10s", "false", "ann,bo"]


@pytest.mark.parametrize(("values", "held"), [("", "true"), (",nodes.settings.hold-upgrades=false", "false")])
def test_nodes_hold_upgrades_unless_told_otherwise(values, held):
    objects = render_chart(*IMAGE, "--set", f"gateways.replicas=1{values}")

    def values_of(pod):
        return [each["value"] for each in pod["containers"][0]["env"] if each["name"] == "TALLYMQ_HOLD_UPGRADES"]

    assert values_of(pod_of(objects)) == [held]
    assert values_of(pod_of(objects, "Deployment", "tallymq-gateway")) == []


def test_every_node_takes_its_ca_from_the_secret_even_if_it_has_joined(objects):
    variables = {each["name"]: each.get("value") for each in pod_of(objects)["containers"][0]["env"]}
    assert variables["TALLYMQ_PEER_CA"] == "/etc/tallymq/tls/ca.pem"
    assert variables["TALLYMQ_PEER_CERTIFICATE"] == variables["TALLYMQ_SERVER_CERTIFICATE"]


def test_only_nodes_get_a_token_and_only_for_the_api_server(objects):
    assert [kind for (kind, _), each in objects.items() if "serviceAccountToken" in str(each)] == ["StatefulSet"]
    url = {"name": "TALLYMQ_JWT_KEYS_URL", "value": "https://kubernetes.default.svc/openid/v1/jwks"}
    assert url in pod_of(objects)["containers"][0]["env"]
    assert "serviceAccountToken" not in str(render_chart(*IMAGE))


def test_an_upgrade_and_a_rollback_first_check_every_node(objects):
    job = objects["Job", "tallymq-check"]
    assert job["metadata"]["annotations"]["helm.sh/hook"] == "pre-upgrade,pre-rollback"
    urls = [f"https://tallymq-{ordinal}.tallymq-nodes.mq.svc.cluster.local:7072" for ordinal in range(5)]
    assert pod_of(objects, "Job", "tallymq-check")["containers"][0]["args"] == urls


def test_gateways_do_not_get_the_key_of_the_ca(objects):
    items = pod_of(objects, "Deployment", "tallymq-gateway")["volumes"][0]["secret"]["items"]
    assert {each["key"] for each in items} == {"ca.pem", "gateway.pem", "gateway-key.pem"}


@pytest.mark.parametrize(("kind", "name"), [("StatefulSet", "tallymq"), ("Deployment", "tallymq-gateway")])
def test_each_workload_has_its_own_budget_and_is_scraped_once(objects, kind, name):
    labels = objects[kind, name]["spec"]["template"]["metadata"]["labels"]
    assert objects["PodDisruptionBudget", name]["spec"] == {"maxUnavailable": 1, "selector": {"matchLabels": labels}}
    monitor = objects["ServiceMonitor", name]["spec"]
    scraped = [
        each["spec"]["selector"]
        for each in objects.values()
        if each["kind"] == "Service"
        and monitor["selector"]["matchLabels"].items() <= each["metadata"]["labels"].items()
        and monitor["endpoints"][0]["port"] in (port["name"] for port in each["spec"]["ports"])
    ]
    assert scraped == [labels]


@pytest.mark.parametrize(("kind", "name"), [("StatefulSet", "tallymq"), ("Deployment", "tallymq-gateway")])
def test_the_service_exposes_the_mqtt_listener(objects, kind, name):
    (container,) = pod_of(objects, kind, name)["containers"]
    assert {"name": "TALLYMQ_LISTEN_MQTT", "value": "0.0.0.0:8883"} in container["env"]
    assert {"name": "mqtt", "port": 8883} in objects["Service", name]["spec"]["ports"]


@pytest.mark.parametrize(("kind", "name"), [("StatefulSet", "tallymq"), ("Deployment", "tallymq-gateway")])
def test_the_service_exposes_the_remoting_listener_and_routes_name_it(objects, kind, name):
    (container,) = pod_of(objects, kind, name)["containers"]
    values = {each["name"]: each.get("value") for each in container["env"]}
    assert values["TALLYMQ_LISTEN_ROCKETMQ_REMOTING"] == "0.0.0.0:9876"
    assert values["TALLYMQ_ADVERTISE_ROCKETMQ_REMOTING"] == f"{name}.mq.svc:9876"
    assert {"name": "remoting", "port": 9876} in objects["Service", name]["spec"]["ports"]


def test_remoting_clients_outside_kubernetes_are_given_their_own_address():
    objects = render_chart(*IMAGE, "--set", "nodes.remoting=true,nodes.remotingAddress=mq.example.com:30876")
    (container,) = pod_of(objects)["containers"]
    assert {"name": "TALLYMQ_ADVERTISE_ROCKETMQ_REMOTING", "value": "mq.example.com:30876"} in container["env"]


def test_pods_have_probes_except_during_maintenance(objects):
    probes = {"startupProbe", "readinessProbe", "livenessProbe"}
    for pod in (pod_of(objects), pod_of(objects, "Deployment", "tallymq-gateway")):
        assert probes <= pod["containers"][0].keys()
    assert probes.isdisjoint(pod_of(render_chart(*IMAGE, "--set", "maintenance=true"))["containers"][0])


def test_a_relay_gets_valid_options_its_url_from_a_secret_and_no_private_key(objects):
    template = objects["Deployment", "tallymq-relay"]["spec"]["template"]
    (container,) = template["spec"]["containers"]
    options = relay.commands["run"].make_context("run", container["command"][2:] + container["args"]).params
    assert (options["name"], options["listen_http"]) == ("outbox", f"0.0.0.0:{container['ports'][0]['containerPort']}")
    assert template["spec"]["volumes"][1]["secret"]["secretName"] == "bank"
    assert [each["key"] for each in template["spec"]["volumes"][0]["secret"]["items"]] == ["ca.pem"]
    assert objects["PodMonitor", "tallymq-relay"]["spec"]["selector"]["matchLabels"] == template["metadata"]["labels"]


def test_relays_and_sinks_read_their_url_from_a_file_that_follows_the_secret(objects):
    for name in ("tallymq-relay", "tallymq-sink-b"):
        pod = pod_of(objects, "Deployment", name)
        (container,) = pod["containers"]
        variables = {each["name"]: each for each in container["env"]}
        folder, _, file = variables[FILE_VARIABLE]["value"].rpartition("/")
        (mount,) = [each for each in container["volumeMounts"] if each["mountPath"] == folder]
        (secret,) = [each["secret"] for each in pod["volumes"] if each["name"] == mount["name"]]
        assert secret["items"] == [{"key": "database-url", "path": file}]


def test_a_url_in_extra_env_is_not_overridden_by_the_file():
    values = f"relay.replicas=1,relay.secretName=s,relay.extraEnv[0].name={URL_VARIABLE},relay.extraEnv[0].value=x"
    (container,) = pod_of(render_chart(*IMAGE, "--set", values), "Deployment", "tallymq-relay")["containers"]
    assert FILE_VARIABLE not in [each["name"] for each in container["env"]]


def test_each_sink_has_its_own_pods_and_valid_options(objects):
    first, second = (objects["Deployment", f"tallymq-sink-{name}"]["spec"] for name in "ab")
    assert (first["replicas"], second["replicas"]) == (0, 1)
    assert first["selector"] != second["selector"] == objects["PodMonitor", "tallymq-sink-b"]["spec"]["selector"]
    (container,) = second["template"]["spec"]["containers"]
    options = sink.make_context("sink", container["command"][2:] + container["args"]).params
    assert (container["command"][1], options["topic"], options["sql"]) == ("sink", "b", ("CALL p(:x, 'y')",))


def test_every_pod_gets_its_labels_priority_and_node_affinity(customized):
    templates = [each["spec"]["template"] for each in customized.values() if "template" in each.get("spec", ())]
    assert len(templates) == 6
    for template in templates:
        assert template["metadata"]["labels"]["team"] == "bank"
        assert template["spec"]["priorityClassName"] == "urgent"
        assert "nodeAffinity" in template["spec"]["affinity"]
    assert "team" not in customized["StatefulSet", "tallymq"]["spec"]["selector"]["matchLabels"]


def test_an_affinity_keeps_the_rule_of_one_pod_per_machine(customized):
    rules = pod_of(customized)["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    assert [each["topologyKey"] for each in rules] == ["rack", "kubernetes.io/hostname"]


def test_the_hook_can_be_annotated_or_turned_off(customized):
    template = customized["Job", "tallymq-check"]["spec"]["template"]
    assert template["metadata"]["annotations"] == {"sidecar.istio.io/inject": "false"}
    assert ("Job", "tallymq-check") not in render_chart(*IMAGE, "--set", "upgradeCheck.enabled=false")


def test_the_bootstrap_members_get_their_zones(customized):
    settings = tomllib.loads(customized["ConfigMap", "tallymq"]["data"]["tallymq-1.toml"])
    assert [member["zone"] for member in settings["members"]] == ["a", "b", "3"]


def test_clients_of_the_nodes_get_the_ca_of_their_certificate_but_not_its_key(customized):
    for kind, name in (("Job", "check"), ("Deployment", "gateway"), ("Deployment", "relay"), ("Deployment", "sink-b")):
        secrets = [each["secret"] for each in pod_of(customized, kind, f"tallymq-{name}")["volumes"]]
        (secret,) = [each for each in secrets if each["secretName"] == "node-certificate"]
        assert secret["items"] == [{"key": "ca.crt", "path": "ca.pem"}]


@pytest.mark.needs_release
def test_the_defaults_of_the_latest_release_still_render_with_the_hook(tmp_path):
    """`helm upgrade --reuse-values` puts them in place of this chart's."""
    chart = shutil.copytree(CHART, tmp_path / "chart")
    released = run_tool("git", "show", f"{LATEST_RELEASE}:packaging/helm/tallymq/values.yaml")
    (chart / "values.yaml").write_text(output_of(released))
    assert "kind: Job" in output_of(run_tool("helm", "template", chart, *ALL_VALUES))


def test_adding_a_node_restarts_no_other():
    three, four = (render_chart(*IMAGE, "--set", f"nodes.replicas={n}")["StatefulSet", "tallymq"] for n in (3, 4))
    assert three["spec"] | {"replicas": 4} == four["spec"]


@pytest.mark.parametrize(
    ("value", "error"),
    [
        ("image.repository=", "set image.repository"),
        ("nodes.replicas=2", "at least bootstrap.nodes"),
        ("relay.replicas=1", "set relay.secretName"),
        ("sinks.a.secretName=s", "set sinks.a.args"),
        ("nodes.replica=4", "replica"),
        ("serviceAccountIssuer=a,nodes.settings.jwt_keys_url=https://b", "a cluster has one issuer"),
        ("bootstrap.zones={a,b}", "one zone for each"),
        (r"nodes.podLabels.app\.kubernetes\.io/name=x", "podLabels must not set"),
        ("tls.enabled=false,nodes.certificateSecretName=s", "nodes.certificateSecretName needs tls.enabled"),
        ("storage.size=20GB", "size"),
        ("nodes.settings.shards=8", "nodes.settings.shards is set by the chart"),
    ],
)
def test_a_wrong_value_is_named(value, error):
    ran = helm_template(*IMAGE, "--set", value)
    assert ran.returncode != 0
    assert error in ran.stderr
