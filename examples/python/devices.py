"""A thermostat on MQTT and its back end: `devices.py tally://localhost:7070 localhost 1883 home.db`."""

import queue
import sqlite3
import sys
from contextlib import closing

from paho.mqtt import client as mqtt
from paho.mqtt.enums import CallbackAPIVersion

from tallymq import Message, Tally


def set_target(tally: Tally, connection: sqlite3.Connection, device: str, degrees: int) -> None:
    with tally.transaction(connection) as tx:
        connection.execute("INSERT INTO target VALUES (?, ?)", (device, degrees))
        tx.publish("commands", {"target": degrees}, key=f"commands/{device}")


def thermostat(host: str, port: int, events: queue.Queue[str]) -> mqtt.Client:
    def subscribe(*_: object) -> None:
        device.subscribe("commands/hall", qos=2)

    def report(*_: object) -> None:
        device.publish("sensors/hall", "17.5", qos=2)

    device = mqtt.Client(CallbackAPIVersion.VERSION2, "hall", clean_session=False)
    device.on_connect, device.on_subscribe = subscribe, report
    device.on_message = lambda _device, _data, message: events.put(f"hall got {message.payload.decode()}")
    device.connect(host, port)
    device.loop_start()
    return device


def main(url: str, host: str, port: str, path: str) -> None:
    database, events = f"sqlite:///{path}", queue.Queue[str]()
    with (
        closing(sqlite3.connect(path, timeout=30)) as connection,
        Tally(url, service="home", database=database) as tally,
    ):
        tally.migrate()
        for table in ("reading", "target"):
            connection.execute(f"CREATE TABLE IF NOT EXISTS {table} (device TEXT, degrees REAL)")

        @tally.consumer("sensors", group="history")
        def record(message: Message, db: sqlite3.Connection) -> None:
            db.execute("INSERT INTO reading VALUES (?, ?)", (message.key, float(message.body)))
            events.put(f"recorded {message.key}")

        tally.start()
        device = thermostat(host, int(port), events)
        print(events.get(timeout=60))
        set_target(tally, connection, "hall", 21)
        print(events.get(timeout=60))
        device.disconnect()
        device.loop_stop()


if __name__ == "__main__":
    main(*sys.argv[1:])
