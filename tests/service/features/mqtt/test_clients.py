"""paho-mqtt and Mosquitto's tools, in both protocol versions, against a node and its gateway."""

import queue
import re
import shlex
import socket
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest
from paho.mqtt import client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.subscribeoptions import SubscribeOptions

from tallymq import Tally
from tests.service.features.mqtt.raw import SECONDS, Raw
from tests.support.gateways import running_gateways
from tests.support.nodes import Cluster, serving
from tests.support.ports import free_port
from tests.support.secure import Certificates

pytestmark = pytest.mark.long
ROOT = Path(__file__).resolve().parents[4]
SETTINGS = {"shards": 2, "check_after_ms": 600_000, "segment_bytes": 8 << 20, "ballast_bytes": 0, "free_bytes_min": 0}
CLI = (sys.executable, "-P", "-m", "tallymq.cli")
NUMBERS = count()
only_v5 = pytest.mark.parametrize("version", [5])


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    ports = free_port(), free_port()
    own = [{"listen_mqtt": f"127.0.0.1:{port}"} for port in ports]
    with Cluster.create(tmp_path_factory.mktemp("mqtt"), 1, SETTINGS | own[0]) as cluster:
        cluster.start()
        cluster.create_topic("mqtt", 1)
        for topic in ("sensors", "commands", "native", "home"):
            cluster.create_topic(topic)
        with running_gateways(cluster, settings=own[1]) as (gateway,):
            yield SimpleNamespace(url=cluster.url, node=ports[0], gateway=ports[1], http=gateway.metrics_port)
            assert gateway.stop() == 0
            assert not any(re.search(r"MQTT \w+ failed", each.log.read_text()) for each in (gateway, *cluster.nodes))


@pytest.fixture(params=[311, 5])
def version(request):
    return request.param


@pytest.fixture
def top():
    """A first level of the test's own, in the catch-all topic."""
    return f"test{next(NUMBERS)}"


def properties(kind, **values):
    found = Properties(kind)
    for name, value in values.items():
        setattr(found, name, value)
    return found


def run(*command):
    return subprocess.run(list(map(str, command)), check=True, capture_output=True, text=True, timeout=120).stdout


class Paho:
    def __init__(self, version, port, client_id="", *, clean=True, will=None, transport="tcp"):
        own = {"protocol": mqtt.MQTTv5} if version == 5 else {"clean_session": clean}
        client = mqtt.Client(
            mqtt.CallbackAPIVersion.VERSION2, client_id, transport=transport, reconnect_on_failure=False, **own
        )
        self.client, self.events, self.messages = client, queue.Queue(), queue.Queue()
        for name in ("connect", "subscribe", "unsubscribe", "publish", "disconnect"):
            setattr(client, f"on_{name}", lambda _client, _data, *rest, name=name: self.events.put((name, rest)))
        client.on_message = lambda _client, _data, message: self.messages.put(message)
        if will:
            client.will_set(*will)
        asked = properties(PacketTypes.CONNECT, SessionExpiryInterval=0 if clean else 600)
        client.connect("127.0.0.1", port, **({"clean_start": clean, "properties": asked} if version == 5 else {}))
        client.loop_start()
        self.flags, reason, self.granted = self.expect("connect")
        assert reason == 0

    def expect(self, wanted):
        name, rest = self.events.get(timeout=SECONDS)
        assert name == wanted, rest
        return rest

    def subscribe(self, *given, **named):
        self.client.subscribe(*given, **named)
        return self.expect("subscribe")[1][0].value

    def publish(self, name, payload, qos=1, **named):
        self.client.publish(name, payload, qos, **named)
        return self.expect("publish")[1].value

    def take(self, count=1, *fields):
        found = [self.messages.get(timeout=SECONDS) for _ in range(count)]
        return [(each.payload, *[getattr(each, name) for name in fields]) if fields else each.payload for each in found]

    def close(self):
        self.client.disconnect()
        self.client.loop_stop()


@pytest.fixture
def paho(version):
    with ExitStack() as stack:
        yield lambda *given, **named: stack.enter_context(closing(Paho(version, *given, **named)))


def test_3_8_4_8_a_message_arrives_at_the_lower_qos(servers, paho, top):
    sender, listeners = paho(servers.node), [paho(servers.gateway) for _ in range(3)]
    assert [each.subscribe(f"{top}/+/a/#", qos) for qos, each in enumerate(listeners)] == [0, 1, 2]
    for qos in range(3):
        sender.publish(f"{top}/x/b", b"other", qos)
        sender.publish(f"{top}/x/a", b"wanted", qos)
        assert [each.take(1, "qos") for each in listeners] == [[(b"wanted", min(qos, most))] for most in range(3)]


def test_3_3_1_5_the_last_retained_message_is_kept_and_an_empty_one_deletes_it(servers, paho, top):
    sender, listener = paho(servers.gateway), paho(servers.node)
    for name, payload in (("a", b"old"), ("a", b"new"), ("b", b"deleted"), ("b", b"")):
        sender.publish(f"{top}/{name}", payload, retain=True)
    listener.subscribe(f"{top}/#", 1)
    assert listener.take(1, "retain") == [(b"new", True)]
    sender.publish(f"{top}/a", b"live", retain=True)
    assert listener.take(1, "retain") == [(b"live", False)]


def test_3_1_2_8_a_will_is_published_unless_the_client_disconnects(servers, paho, top):
    listener = paho(servers.node)
    listener.subscribe(top, 1)
    paho(servers.gateway, will=(top, b"polite", 1)).close()
    paho(servers.gateway, will=(top, b"lost", 1, True)).client.socket().shutdown(socket.SHUT_RDWR)
    assert listener.take() == [b"lost"]
    listener.subscribe(top, 1)
    assert listener.take(1, "retain") == [(b"lost", True)]


async def test_a_gateway_accepts_the_longest_will_delay(servers, top):
    with closing(await Raw.open(servers.gateway)) as device:
        assert (await device.connect(will=top, delay_s=0xFFFF_FFFF)).reason == 0


def test_3_1_2_5_a_session_resumes_elsewhere_and_3_1_4_3_is_taken_over(servers, paho, top):
    first = paho(servers.node, top, clean=False)
    first.subscribe(top, 2)
    first.close()
    paho(servers.node).publish(top, b"missed", 2)
    second = paho(servers.gateway, top, clean=False)
    assert second.take() == [b"missed"]
    third = paho(servers.node, top)
    second.expect("disconnect")
    assert [each.flags.session_present for each in (first, second, third)] == [False, True, False]


def test_3_10_4_2_nothing_arrives_after_unsubscribing(servers, paho, top):
    client = paho(servers.gateway)
    client.subscribe([(f"{top}/a", 1), (f"{top}/b", 1)])
    client.client.unsubscribe(f"{top}/a")
    client.expect("unsubscribe")
    for name in "ab":
        client.publish(f"{top}/{name}", name)
    assert client.take() == [b"b"]


def test_4_8_2_each_message_of_a_shared_subscription_reaches_one_member(servers, paho, top):
    first, second = paho(servers.node), paho(servers.gateway)
    second.messages = first.messages
    assert [each.subscribe(f"$share/workers/{top}", 2) for each in (first, second)] == [1, 1]
    payloads = [b"%d" % each for each in range(10)]
    for each in payloads:
        first.publish(top, each)
    assert sorted(first.take(10)) == payloads


def test_6_0_0_websocket_is_served_on_the_http_port(servers, paho, top):
    client = paho(servers.http, transport="websockets")
    client.subscribe(top, 2)
    client.publish(top, bytes(100_000), 2)
    assert client.take() == [bytes(100_000)]


@only_v5
def test_3_3_2_17_properties_arrive_unaltered_and_3_8_3_3_options_apply(servers, paho, top):
    sender, listener = paho(servers.node), paho(servers.gateway)
    assert (sender.granted.TopicAliasMaximum, sender.granted.MaximumPacketSize) == (0, 1 << 20)
    assert sender.granted.AssignedClientIdentifier != listener.granted.AssignedClientIdentifier
    assert sender.publish("$SYS/a", b"") == 0x90
    sender.publish(top, b"retained", retain=True)
    options = SubscribeOptions(1, noLocal=True, retainAsPublished=True, retainHandling=2)
    listener.subscribe(top, options=options, properties=properties(PacketTypes.SUBSCRIBE, SubscriptionIdentifier=300))
    listener.publish(top, b"own")
    values = {
        "ResponseTopic": "a/b",
        "CorrelationData": b"\xff",
        "ContentType": "text/plain",
        "PayloadFormatIndicator": 1,
    }
    sent = properties(PacketTypes.PUBLISH, UserProperty=[("b", "1"), ("a", "2"), ("b", "3")], **values)
    sender.publish(top, b"request", retain=True, properties=sent)
    ((payload, retain, got),) = listener.take(1, "retain", "properties")
    assert (payload, retain, got.json()) == (b"request", True, sent.json() | {"SubscriptionIdentifier": [300]})


@only_v5
def test_a_device_sees_a_transaction_only_after_its_commit(servers, paho):
    device = paho(servers.gateway)
    device.subscribe("native/7", 1)
    with Tally(servers.url, group="app", compression="zstd") as tally:
        tally.check("native")(lambda _message: None)
        held, dropped = (tally.prepare("native", body, key="7") for body in (bytes(10_000), b"dropped"))
        dropped.rollback()
        tally.publish("native", b"plain", key="7")
        assert device.take() == [b"plain"]
        held.commit()
        assert device.take() == [bytes(10_000)]


def test_the_example_records_a_reading_and_commands_the_device(servers, tmp_path):
    with closing(sqlite3.connect(tmp_path / "home.db")) as database:
        database.executescript(run(*CLI, "migrate", "sqlite"))
        program = ROOT / "examples/python/devices.py"
        printed = run(sys.executable, program, servers.url, "127.0.0.1", servers.gateway, tmp_path / "home.db")
        assert printed.splitlines() == ["recorded sensors/hall", 'hall got {"target":21}']
        assert database.execute("SELECT * FROM reading").fetchall() == [("sensors/hall", 17.5)]


def mosquitto(tool, port, version, words):
    return [f"mosquitto_{tool}", "-h", "127.0.0.1", "-p", str(port), "-V", str(version), *shlex.split(words)]


@pytest.mark.needs_mosquitto
def test_the_commands_of_the_guide(servers, version):
    commands = re.findall(r"^mosquitto_(\w+) (.*)", (ROOT / "docs/guides/mqtt.md").read_text(), re.MULTILINE)
    assert [run(*mosquitto(tool, servers.node, version, words)) for tool, words in commands] == ["", "home/lamp on\n"]


@pytest.mark.needs_mosquitto
@pytest.mark.parametrize(("qos", "share"), [(1, ""), (2, ""), (0, "$share/g/")])
def test_4_5_0_1_mosquitto_gets_what_it_missed_from_another_server(servers, version, top, qos, share):
    session = f"-c -i {top} -q {qos} -t {share}{top}/+"
    run(*mosquitto("sub", servers.node, version, f"{session} -E"))
    run(*mosquitto("pub", servers.node, version, f"-t {top}/a -q {qos} -m hello --repeat 3"))
    assert run(*mosquitto("sub", servers.gateway, version, f"{session} -C 3 -F '%q %p'")) == f"{qos} hello\n" * 3


@pytest.mark.needs_mosquitto
def test_3_1_2_8_a_killed_mosquitto_leaves_its_will(servers, version, top):
    run(*mosquitto("pub", servers.node, version, f"-t {top}/ready -r -q 1 -m ready"))
    words = f"-t {top}/ready -W 120 --will-topic {top} --will-payload gone --will-retain"
    words += " -D will user-property a b -D will response-topic c" * (version == 5)
    with subprocess.Popen(mosquitto("sub", servers.gateway, version, words), stdout=subprocess.PIPE) as device:
        device.stdout.readline()
        device.kill()
    printed = run(*mosquitto("sub", servers.node, version, f"-t {top} -C 1 -F '%p %P %R'"))
    assert printed.split() == (["gone", "a:b", "c"] if version == 5 else ["gone"])


@pytest.mark.needs_mosquitto
def test_tls_requires_the_client_certificate(tmp_path):
    run(*CLI, "certs", "--out", tmp_path / "certs", "--san", "127.0.0.1", "node-1", "device")
    port, device = free_port(), Certificates(tmp_path / "certs", "device")
    tls = serving(Certificates(tmp_path / "certs", "node-1"))
    del tls["peer_ca_key"]
    with Cluster.create(tmp_path, 1, SETTINGS | tls | {"listen_mqtt": f"127.0.0.1:{port}"}) as cluster:
        cluster.nodes[0].certificates = device
        cluster.start()
        cluster.create_topic("a")
        trusting = f"-t a -q 1 --cafile {device.ca}"
        certified = f"{trusting} --cert {device.certificate} --key {device.key}"
        run(*mosquitto("pub", port, 311, f"{certified} -r -m certified"))
        for words in (trusting, "-t a -q 1"):
            with pytest.raises(subprocess.CalledProcessError):
                run(*mosquitto("pub", port, 5, f"{words} -r -m uncertified"))
        assert run(*mosquitto("sub", port, 5, f"{certified} -C 1")) == "certified\n"
