"""MQTT through one gateway of three nodes: `python -m benchmarks.mqtt`.

First, devices publish at QoS 1 in a closed loop; the target is 5,000 messages/s from 100 devices. Then idle devices
connect, each with a persistent session, a will and a subscription; the target is 10,000 in under 500 MB.
"""

import argparse
import asyncio
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path

from tallymq.service.features.mqtt.front.packets import Kind
from tallymq.service.server.open_files import raise_file_limit
from tests.service.features.mqtt.raw import Raw, publish_packet
from tests.support.gateways import running_gateways
from tests.support.nodes import Cluster, Node
from tests.support.ports import free_port

CONNECTING = 100
IDLE_S = 3


async def measure_publishing(gateway: Node, port: int, given: argparse.Namespace) -> None:
    async def device(number: int) -> int:
        name, body, count = f"sensors/{number}", bytes(given.body_bytes), 0
        packets = {each.to_bytes(2): publish_packet(name, body, 1, each) for each in range(1, given.in_flight + 1)}
        with closing(await (await Raw.open(port)).connect()) as client:
            client.send(b"".join(packets.values()))
            while time.monotonic() < began_s + given.seconds:
                client.send(packets[await client.expect(Kind.PUBACK)])
                count += 1
        return count

    began_s, cpu_s = time.monotonic(), gateway.cpu_s()
    total = sum(await asyncio.gather(*map(device, range(given.publishers))))
    rate, cpu_us = total / (time.monotonic() - began_s), 1e6 * (gateway.cpu_s() - cpu_s) / total
    print(f"{given.publishers} devices, {given.in_flight} in flight each: {rate:,.0f} QoS 1 publishes/s")
    print(f"the gateway's CPU per publish: {cpu_us:.0f} us", flush=True)


async def measure_idling(gateway: Node, port: int, count: int) -> None:
    async def connect(numbers: range) -> None:
        for number in numbers:
            client = stack.enter_context(closing(await Raw.open(port)))
            await client.connect(f"device-{number}", expiry_s=3_600, keep_alive_s=600, will=f"sensors/{number}/gone")
            assert await client.subscribe(f"commands/{number}/#") == 1

    with ExitStack() as stack:
        began_s = time.monotonic()
        await asyncio.gather(*[connect(range(first, count, CONNECTING)) for first in range(CONNECTING)])
        print(f"{count / (time.monotonic() - began_s):,.0f} devices/s connected and subscribed")
        cpu_s = gateway.cpu_s()
        await asyncio.sleep(IDLE_S)
        share, connected = (gateway.cpu_s() - cpu_s) / IDLE_S, gateway.gauge("tallymq_mqtt_connections")
        print(f"{connected:,.0f} idle devices: the gateway uses {gateway.rss_bytes() / 1e6:.0f} MB and {share:.1%} CPU")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--publishers", type=int, default=100, help="publishing devices (100)")
    parser.add_argument("--in-flight", type=int, default=1, help="unacknowledged messages of each (1)")
    parser.add_argument("--body-bytes", type=int, default=100, help="size of a message (100)")
    parser.add_argument("--seconds", type=float, default=10.0, help="duration of publishing (10)")
    parser.add_argument("--idle", type=int, default=10_000, help="idle devices (10000)")
    given, port = parser.parse_args(), free_port()
    raise_file_limit(given.idle + given.publishers)
    settings = {"listen_mqtt": f"127.0.0.1:{port}", "mqtt_connections_max": given.idle + given.publishers}
    with tempfile.TemporaryDirectory() as folder, Cluster.create(Path(folder)) as cluster:
        cluster.start()
        for topic in ("sensors", "commands"):
            cluster.create_topic(topic, spread=False)
        with running_gateways(cluster, settings=settings | {"connections_max": 100}) as (gateway,):
            asyncio.run(measure_publishing(gateway, port, given))
            asyncio.run(measure_idling(gateway, port, given.idle))


if __name__ == "__main__":
    main()
