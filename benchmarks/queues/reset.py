"""How long a reset by time takes on a large backlog, and how fast a search scans it.

`python -m benchmarks.queues.reset [MESSAGES] [--nodes 3] [--batch 1000]`; the target is under 2 s for 10 million.
"""

import argparse
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory

from tallymq import Tally
from tallymq.proto import FORWARD_KEY, messaging_pb2_grpc
from tallymq.proto import messaging_pb2 as pb
from tests.support.nodes import Cluster

TOPIC, GROUP, QUEUES = "backlog", "reports", 4
BODY_BYTES = 32
CALLS = 8
TIMEOUT_S = 60.0


def fill(cluster: Cluster, messages: int, batch: int, due_ms: int = 0) -> None:
    """Publish the backlog, in frames of `batch` messages. With `due_ms`, they are delayed until then."""
    records = pb.RecordBatch(records=[pb.Record(body=bytes(BODY_BYTES))] * batch)
    lengths = [record.ByteSize() for record in records.records]
    times = [due_ms] * batch if due_ms else []
    headers = [
        pb.BatchHeader(topic=TOPIC, queue=n, queue_count=QUEUES, record_lengths=lengths, delivery_times_ms=times)
        for n in range(QUEUES)
    ]
    requests = [pb.PublishRequest(batches=[pb.Batch(header=header, records=records)]) for header in headers]
    with cluster.nodes[0].channel() as channel, ThreadPoolExecutor(CALLS) as pool:
        stub = messaging_pb2_grpc.MessagingStub(channel)

        def publish(number: int) -> None:
            stub.Publish(requests[number % QUEUES], timeout=TIMEOUT_S, metadata=((FORWARD_KEY, "leader"),))

        list(pool.map(publish, range(messages // batch)))


def measure(tally: Tally, first_s: float, last_s: float) -> None:
    """Reset to several times between the first and the last publish, then search for a key that no message has."""
    for share in (0.9, 0.5, 0.1):
        to = datetime.fromtimestamp(first_s + share * (last_s - first_s), UTC)
        began_s = time.monotonic()
        tally.admin.reset_group(GROUP, TOPIC, to=to)
        took_s = time.monotonic() - began_s
        print(f"reset to {share:.0%} of the time: {took_s:.3f} s, lag {tally.admin.describe_group(GROUP).lag:,}")
    began_s = time.monotonic()
    tally.admin.find_messages(TOPIC, "absent")
    took_s = time.monotonic() - began_s
    print(f"search: {tally.admin.describe_topic(TOPIC).messages / took_s:,.0f} messages/s")


def main() -> None:
    """Start a cluster, fill it and print the figures."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.queues.reset")
    parser.add_argument("messages", type=int, nargs="?", default=10_000_000)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--batch", type=int, default=1_000, help="messages per frame, and so per index entry")
    options = parser.parse_args()
    with TemporaryDirectory() as folder, Cluster.create(Path(folder), options.nodes) as cluster:
        cluster.start()
        with Tally(cluster.url, timeout_s=TIMEOUT_S) as tally:
            tally.admin.create_topic(TOPIC, queues=QUEUES)
            tally.admin.create_group(GROUP)
            first_s = time.time()
            fill(cluster, options.messages, options.batch)
            last_s = time.time()
            print(f"published {tally.admin.describe_topic(TOPIC).messages:,} messages in {last_s - first_s:.0f} s")
            measure(tally, first_s, last_s)


if __name__ == "__main__":
    main()
