"""An MQTT 5 device on paho, with blocking calls."""

from paho.mqtt import client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from tests.support.waiting import wait_for

DAY_S = 86_400


class Device:
    """A connection whose session lasts for a day. `will` is its topic, its payload and its delay in seconds."""

    def __init__(self, address: str, name: str, access_key: str, will: tuple[str, str, int] | None = None) -> None:
        self._replies, self._payloads = [], []
        client = self._client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, name, protocol=mqtt.MQTTv5)
        client.username_pw_set(*access_key.split(":"))
        client.on_connect = client.on_publish = lambda _client, _data, *reply: self._replies.append(reply[:2])
        client.on_subscribe = lambda _client, _data, number, reasons, _: self._replies.append((number, reasons[0]))
        client.on_unsubscribe = client.on_subscribe
        client.on_message = lambda _client, _data, message: self._payloads.append(message.payload.decode())
        if will:
            delay = Properties(PacketTypes.WILLMESSAGE)
            topic, payload, delay.WillDelayInterval = will
            client.will_set(topic, payload, qos=2, properties=delay)
        session = Properties(PacketTypes.CONNECT)
        session.SessionExpiryInterval = DAY_S
        host, port = address.split(":")
        client.connect(host, int(port), keepalive=600, clean_start=False, properties=session)
        self.is_resumed = self._reply().session_present

    def __enter__(self) -> Device:
        return self

    def __exit__(self, *_: object) -> None:
        self._client.disconnect()

    def _run_until(self, what: str, condition) -> None:
        def step() -> bool:
            assert condition() or self._client.loop(0.1) == mqtt.MQTT_ERR_SUCCESS, f"disconnected before {what}"
            return condition()

        wait_for(what, step, pause_s=0)

    def _reply(self):
        self._run_until("a reply", lambda: self._replies)
        subject, reason = self._replies.pop(0)
        assert not reason.is_failure, reason
        return subject

    def leave_with_will(self) -> None:
        self._client.disconnect(mqtt.ReasonCode(PacketTypes.DISCONNECT, "Disconnect with will message"))

    def subscribe(self, pattern: str) -> None:
        self._client.subscribe(pattern, qos=2)
        self._reply()

    def publish(self, topic: str, payload: str, *, retain: bool = False, qos: int = 2) -> None:
        self._client.publish(topic, payload, qos=qos, retain=retain)
        self._reply()

    def receive(self, count: int) -> list[str]:
        """Wait for so many messages, and return all that have arrived."""
        self._run_until(f"{count} messages", lambda: len(self._payloads) >= count)
        # After this round trip, the server has read the acknowledgements.
        self._client.unsubscribe("home/nothing")
        self._reply()
        payloads, self._payloads = self._payloads, []
        return payloads
