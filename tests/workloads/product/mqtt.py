"""Paho clients with persistent sessions, at QoS 1 and 2, which move to the next server when a connection ends."""

import random
from contextlib import suppress
from itertools import count, cycle

from paho.mqtt import client as paho
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from tallymq.admin import AccessKey
from tests.cluster.deployment import MQTT_PORT
from tests.support.waiting import wait_for
from tests.workloads.product.ledger import Ledger, Outcome, Send
from tests.workloads.product.workload import SETTLE_S, Workload, log

KEEP_ALIVE_S = 6
RECONNECT_PAUSE_S = 0.5
BURST = 2
"""The messages in flight from a publisher."""


class Device:
    """One client. Only one thread at a time may use it."""

    def __init__(self, workload: Workload, key: AccessKey, name: str) -> None:
        self.client = paho.Client(paho.CallbackAPIVersion.VERSION2, name, protocol=paho.MQTTv5)
        files = workload.site.application
        self.client.tls_set(str(files.ca), str(files.certificate), str(files.key))
        self.client.username_pw_set(key.key_id, key.secret)
        self.client.on_connect = lambda _, __, flags, code, ___: log.info("%s: %s, %s", name, code, flags)
        self.client.on_disconnect = lambda _, __, ___, code, ____: log.info("%s: disconnected, %s", name, code)
        hosts = workload.deployment.hosts
        self._hosts = cycle(random.sample(hosts, len(hosts)))
        self._closing = workload.receivers.stopping

    def serve(self) -> bool:
        """Handle what has arrived, or connect to the next server. Return whether the client is connected."""
        if self.client.socket() is not None and self.client.loop(1.0) == paho.MQTT_ERR_SUCCESS:
            return self.client.is_connected()
        session = Properties(PacketTypes.CONNECT)
        session.SessionExpiryInterval = 86_400
        self._closing.wait(RECONNECT_PAUSE_S)
        with suppress(OSError):
            self.client.connect(next(self._hosts), MQTT_PORT, KEEP_ALIVE_S, clean_start=False, properties=session)
        return False


class Mqtt(Workload):
    """Every acknowledged message arrives in order: at least once at QoS 1, and once at QoS 2."""

    name = "mqtt"

    def start(self) -> None:
        key = self.site.add_user(self.name)
        for qos in (1, 2):
            ledger = self.add_topic(Ledger(f"mqtt-qos{qos}", is_ordered=True, is_stored_once=qos == 2))
            self._subscribe(Device(self, key, f"subscriber-{qos}"), ledger, qos)
            self._publish(Device(self, key, f"publisher-{qos}"), ledger, qos)

    def _subscribe(self, device: Device, ledger: Ledger, qos: int) -> None:
        granted = []
        device.client.on_message = lambda _, __, message: ledger.deliver(message.payload.decode(), is_final=qos == 2)
        device.client.on_subscribe = lambda _, __, ___, codes, ____: granted.extend(codes)

        def is_subscribed() -> bool:
            if device.serve() and not granted:
                device.client.subscribe(f"{ledger.topic}/#", qos)
            return bool(granted)

        wait_for("the subscription", is_subscribed)
        assert granted[0].value == qos, granted
        self.receivers.repeat(device.serve)

    def _publish(self, device: Device, ledger: Ledger, qos: int) -> None:
        numbers, in_flight = count(), dict[int, Send]()
        # At QoS 2, Paho reports only PUBCOMP, which also has an error if it answers a repeated PUBREL.
        failed = Outcome.REFUSED if qos == 1 else Outcome.UNKNOWN
        device.client.on_publish = lambda _, __, packet_id, code, ___: in_flight.pop(packet_id).end(
            failed if code.is_failure else Outcome.ACKNOWLEDGED
        )

        def step() -> None:
            wait_for("a connection", lambda: device.client.is_connected() or device.serve(), SETTLE_S, 0)
            name = f"{ledger.topic}/{random.randrange(8)}"
            for _ in range(BURST):
                send = ledger.begin(f"{name} {next(numbers)}", name)
                in_flight[device.client.publish(name, send.body, qos).mid] = send
            wait_for("the replies to publishes", lambda: device.serve() and not in_flight, SETTLE_S, 0)

        self.senders.repeat(step, self.pause_s * 2 * BURST)
