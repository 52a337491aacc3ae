"""Webhook deliveries per second: `python -m benchmarks.webhooks [--messages 10000] [--gateway]`.

It fills a topic on three nodes with JSON messages of 256 bytes. One webhook then pushes them over plain HTTP to a
receiver in this process, which verifies each signature. The rate counts distinct messages, from the first to the last.
"""

import argparse
import asyncio
import json
import tempfile
from pathlib import Path

from tallymq import AsyncTally
from tests.support.gateways import running_gateways
from tests.support.nodes import Cluster
from tests.support.operating import Operated
from tests.support.receiver import SECRET, Receiver
from tests.support.waiting import until

TOPIC = "orders"
BODY = json.dumps({"text": "." * 244}).encode()


async def measure(operator: Operated, receiver: Receiver, messages: int, concurrency: int) -> None:
    async with AsyncTally(operator.cluster.url, timeout_s=60) as tally:
        await tally.admin.create_topic(TOPIC)
        for start in range(0, messages, 500):
            await asyncio.gather(*(tally.publish(TOPIC, BODY) for _ in range(min(500, messages - start))))
    secret = operator.folder / "secret"
    secret.write_text(SECRET)
    options = ("--secret-file", str(secret), "--concurrency", str(concurrency))
    before_s = sum(node.cpu_s() for node in operator.cluster.nodes)
    await asyncio.to_thread(operator.ask, "webhook", "create", TOPIC, receiver.url, *options)
    requests = receiver.requests
    await until(lambda: len(requests) >= messages and len({each.id for each in requests}) == messages, timeout_s=600)
    print(f"{messages:,} messages, concurrency {concurrency}, {len(requests) - messages} duplicates")
    print(f"{(messages - 1) / (requests[-1].time_s - requests[0].time_s):,.0f} deliveries/s")
    cpu_s = sum(node.cpu_s() for node in operator.cluster.nodes) - before_s
    print(f"{1_000 * cpu_s / messages:.2f} ms of the nodes' CPU time per delivery")


async def run(folder: Path, arguments: argparse.Namespace) -> None:
    async with Receiver() as receiver:
        receiver.answer = lambda request: 204 if request.is_signed_by(SECRET) else 401
        allowed = {"webhook_targets": receiver.address}
        with Cluster.create(folder, 3, {} if arguments.gateway else allowed) as cluster:
            cluster.start()
            with running_gateways(cluster, int(arguments.gateway), allowed):
                await measure(Operated(folder, cluster), receiver, arguments.messages, arguments.concurrency)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--messages", type=int, default=10_000)
    parser.add_argument("--concurrency", type=int, default=16)
    parser.add_argument("--gateway", action="store_true", help="send from a gateway instead of a node")
    arguments = parser.parse_args()
    if arguments.messages < 2:
        parser.error("a rate needs at least 2 messages")
    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(run(Path(folder), arguments))


if __name__ == "__main__":
    main()
