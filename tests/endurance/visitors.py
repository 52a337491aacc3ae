"""The load that comes and goes under ever new names: tenants, users, topics, groups, clients and MQTT sessions."""

import contextlib
import http.client
import json
import time
from datetime import timedelta

from paho.mqtt import client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from tallymq import Tally
from tallymq.admin import AccessKey, Grant
from tests.endurance.activities import Activities, Site, persist

WAIT_S = 30.0


class Visitors:
    """`resident` is a client that stays, and so gets to know every topic."""

    def __init__(self, site: Site, activities: Activities, resident: Tally) -> None:
        self._site, self._activities, self._resident = site, activities, resident

    def start(self) -> None:
        self._activities.every(4, self.http_clients)
        self._activities.every(5, self.mqtt_sessions)
        self._activities.every(20, self.visits)

    def http_clients(self, number: int) -> None:
        self._use_http(number, self._site.credential, "web", "browsers")

    def mqtt_sessions(self, number: int) -> None:
        """Its session and its retained message expire."""
        self._use_mqtt(number, self._site.credential, "sensors", expiry_s=20)

    def visits(self, number: int) -> None:
        """Create a user, a topic and groups, every other time in a new tenant. Use them, and delete them."""
        admin, key, name = self._resident.admin, AccessKey.generate(), f"visit-{number}"
        full = f"tenant-{number}/{name}" if number % 2 else name
        groups = (f"{full}.sdk", f"{full}.http")
        with contextlib.ExitStack() as leave:
            if number % 2:
                persist(admin.create_tenant, f"tenant-{number}", stored_bytes=1 << 30)
                leave.callback(persist, admin.delete_tenant, f"tenant-{number}")
            leave.callback(persist, admin.delete_user, full)
            for group in groups:
                leave.callback(persist, admin.delete_group, group)
            # This runs first, because a group that has just polled an existing topic cannot be deleted.
            leave.callback(persist, admin.delete_topic, full)
            admin.create_user(full, key)
            grants = [Grant("publish", "topic", full), Grant("consume", "topic", full)]
            grants += [Grant("consume", "consumer_group", f"{full}.*"), Grant("decide", "producer_group", full)]
            admin.add_grants(full, grants)
            admin.create_topic(full, queues=2, dedup_window="1m")
            self._resident.publish(full, "welcome")
            self._use_sdk(key.credential, full, groups[0])
            self._use_http(number, key.credential, full, groups[1])
            # Neither expires within the run: they must go with the user and the topic.
            self._use_mqtt(number, key.credential, name, expiry_s=86_400)

    def _use_sdk(self, credential: str, topic: str, group: str) -> None:
        """Leave a delayed message, a dead letter and unread messages behind."""
        with Tally(self._site.url, group=topic, client=topic, credential=credential) as tally:
            tally.prepare(topic, "hello").commit()
            tally.publish(topic, "later", delay=timedelta(days=1), request_id=topic)
            for message in tally.receive(topic, group=group, limit=1, idle_timeout_s=WAIT_S):
                message.reject("unreadable")

    def _use_http(self, number: int, credential: str, topic: str, group: str) -> None:
        port = self._site.http_ports[number % len(self._site.http_ports)]
        topic, group = topic.replace("/", "%2F"), group.replace("/", "%2F")
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=WAIT_S)) as connection:

            def post(path: str, body: object = None) -> dict:
                text = None if body is None else json.dumps(body)
                connection.request("POST", f"/v1/{path}", text, {"Authorization": f"Bearer {credential}"})
                reply = connection.getresponse()
                answer = reply.read()
                assert reply.status < 300, answer
                return json.loads(answer or "{}")

            post(f"topics/{topic}/messages?request_id=http-{topic}-{number}", number)
            messages = post(f"topics/{topic}/groups/{group}/receive?wait_ms=10000&max_messages=10")["messages"]
            post("ack", {"receipts": [each["receipt"] for each in messages]})

    def _use_mqtt(self, number: int, credential: str, level: str, expiry_s: int) -> None:
        """Subscribe, publish a retained message, wait for it, and leave."""
        name, received = f"{level}/device-{number}", []
        client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, name, protocol=mqtt.MQTTv5)
        client.username_pw_set(*credential.split(":"))
        client.will_set(name, "gone")
        client.on_message = lambda _client, _data, message: received.append(message.payload)
        session, message = Properties(PacketTypes.CONNECT), Properties(PacketTypes.PUBLISH)
        session.SessionExpiryInterval = message.MessageExpiryInterval = expiry_s
        port = self._site.mqtt_ports[number % len(self._site.mqtt_ports)]
        client.connect("127.0.0.1", port, clean_start=False, properties=session)
        try:
            client.subscribe(name, qos=1)
            client.publish(name, "on", qos=1, retain=True, properties=message)
            deadline_s = time.monotonic() + WAIT_S
            while not received:
                status = client.loop()
                assert status == mqtt.MQTT_ERR_SUCCESS, status
                assert time.monotonic() < deadline_s, "the device did not get its message"
            if number % 3:
                client.disconnect()
        finally:
            # Without DISCONNECT, the server publishes the will.
            if socket := client.socket():
                socket.close()
