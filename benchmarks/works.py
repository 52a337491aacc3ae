"""The benchmark workloads, one per row of the results table."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase

from benchmarks.transfers.job import HOT_ACCOUNTS, Shape

SHARDS = 4
IDLE_SHARDS = 100


@dataclass(frozen=True)
class Work:
    """One benchmark. `key` selects it (`--only KEY,KEY`), and `kind` selects how `runs.py` measures it.

    `records` is per frame, and `in_flight` counts frames or callers. `rate` is frames per second, or 0 for a closed
    loop. `baseline`: the baseline runs too. `half_of`: offer half the rate of the benchmark with this key. `stored`,
    `in_doubt`: the records to put on the topic first. `light` benchmarks share nodes only with each other, because the
    rest write gigabytes. `long` ones run only on request. `shape`: how a transfer's applications work.
    `rival`: the other system that runs in the baseline's place. `nodes`, and the `clients` among which the callers
    are divided, count only for the Go library. `processes` divides the callers of the SDK in the same way.
    """

    key: str
    name: str
    kind: str
    records: int = 1
    body_bytes: int = 1024
    in_flight: int = 1
    rate: float = 0.0
    baseline: bool = False
    half_of: str = ""
    stored: int = 0
    in_doubt: int = 0
    queues: int = 0
    tls: bool = True
    shards: int = SHARDS
    light: bool = False
    long: bool = False
    shape: Shape | None = None
    rival: str = ""
    nodes: int = 3
    clients: int = 1
    processes: int = 1

    @property
    def is_compared(self) -> bool:
        """Whether its cost is compared with that of an empty topic of the usual size, on the usual shards."""
        return self.kind == "transactions" and bool(
            self.stored or self.in_doubt or self.queues or self.shards != SHARDS
        )


def transfers(key: str, shape: Shape) -> Work:
    """Return a workload of transfers between two databases. Its baselines are polled outbox tables."""
    parts = {
        f"{shape.callers} {'asyncio task' if shape.is_async else 'thread'}{'s' if shape.callers > 1 else ''}": True,
        f"divided among {shape.processes} processes": shape.processes > 1,
        "outbox mode": shape.mode == "outbox",
        "tallymq relay": shape.mode == "relay",
        f"handler with batch={shape.batch}": shape.batch,
        f"group_commit={shape.group_commit}": shape.group_commit,
        f"{HOT_ACCOUNTS} hot rows": shape.is_hot,
        f"{shape.rate:g}/s": shape.rate,
        "an old snapshot open": shape.has_old_snapshot,
    }
    name = ", ".join(["transfers", *(text for text, applies in parts.items() if applies)])
    return Work(key, name, "transfers", in_flight=shape.callers, baseline=True, light=True, shape=shape)


def three_ways(key: str, shape: Shape) -> tuple[Work, ...]:
    """Return a workload of transfers with many callers, with one, and with many on a few rows."""
    lone, hot = replace(shape, callers=1), replace(shape, is_hot=True)
    return transfers(key, shape), transfers(f"{key}-1", lone), transfers(f"{key}-hot", hot)


SMALL = Work("small", "transactions, 256 B, frames of 1,024", "transactions", 1024, 256, 6, baseline=True)
LARGE = Work("large", "transactions, 1 KiB, frames of 256", "transactions", 256, 1024, 8, baseline=True)
ONE = Work("one", "transactions, 1 KiB, one in flight", "transactions", baseline=True, light=True)
GO_SMALL = Work("go-small", "Go library: transactions, 256 B, 8,192 goroutines", "go-transactions", 1, 256, 8192)
GO_PIPELINED = Work("go-pipelined", "Go generator: transactions, 256 B, 16,384 at once", "go-pipelined", 1, 256, 16_384)
GO_LARGE = Work("go-large", "Go library: transactions, 1 KiB, 256 goroutines", "go-transactions", in_flight=256)
GO_PUBLISH = Work("go-publish", "Go library: publish, 1 KiB, 256 goroutines", "go-publish", in_flight=256)
GO_PUBLISH_FLEET = Work(
    "go-publish-fleet", "Go library: publish, 1 KiB, 128 clients", "go-publish", in_flight=128, clients=128
)
MILLION = 1_000_000

WORKS: Sequence[Work] = (
    *three_ways("transfers", Shape()),
    transfers("transfers-group", Shape(group_commit=100)),
    transfers("transfers-128", Shape(128)),
    replace(transfers("transfers-processes", Shape(processes=16)), long=True),
    transfers("transfers-async", Shape(is_async=True)),
    transfers("transfers-async-1", Shape(1, is_async=True)),
    transfers("transfers-async-128", Shape(128, is_async=True)),
    transfers("transfers-batch", Shape(batch=100)),
    *three_ways("outbox", Shape(mode="outbox")),
    *three_ways("outbox-group", Shape(mode="outbox", group_commit=100)),
    transfers("outbox-group-snapshot", Shape(mode="outbox", group_commit=100, has_old_snapshot=True)),
    replace(transfers("outbox-rate-snapshot", Shape(4, mode="outbox", rate=100.0, has_old_snapshot=True)), long=True),
    transfers("relay", Shape(mode="relay", group_commit=100)),
    transfers("relay-rate", Shape(4, mode="relay", rate=100.0)),
    transfers("transfers-rate", Shape(4, rate=100.0)),
    transfers("outbox-rate", Shape(4, mode="outbox", rate=100.0)),
    SMALL,
    LARGE,
    # Run right after the benchmark that sets its rate, because the machine's speed drifts.
    replace(LARGE, key="half", name=f"{LARGE.name}, half rate", half_of=LARGE.key, baseline=False),
    Work("sdk", "transactions, 1 KiB, 256 callers of the SDK", "callers", in_flight=256),
    Work("sdk-processes", "transactions, 1 KiB, 16 processes of the SDK", "callers", in_flight=16, processes=16),
    Work("sdk-1", "transactions, 1 KiB, one caller of the SDK", "callers", light=True),
    Work("unary", "transactions, 1 KiB, 256 in flight, unary calls from Go", "unary", in_flight=256),
    Work("simple", "transactions, 1 KiB, 256 in flight, simple API from Go, any node", "simple", in_flight=256),
    Work("simple-once", "the same with a request_id each", "simple-once", in_flight=256),
    GO_SMALL,
    GO_PIPELINED,
    replace(GO_PIPELINED, key="go-consumed", name=f"{GO_PIPELINED.name}, consumed", kind="go-pipelined-consumed"),
    replace(GO_SMALL, key="go-small-alone", name=f"{GO_SMALL.name}, one node", nodes=1),
    replace(GO_LARGE, key="go-large-alone", name=f"{GO_LARGE.name}, one node", nodes=1),
    Work("go-fleet", "Go library: transactions, 1 KiB, 128 clients", "go-transactions", in_flight=128, clients=128),
    Work("go-publish-1", "Go library: publish, 1 KiB, one goroutine", "go-publish"),
    # These download their rivals, so they run only on request. With --no-baseline, they run without the rivals.
    replace(GO_LARGE, rival="rocketmq", long=True),
    replace(GO_PUBLISH, rival="jetstream", long=True),
    replace(GO_PUBLISH_FLEET, rival="jetstream", long=True),
    replace(
        GO_PUBLISH,
        key="go-publish-deep",
        name="Go library: publish, 1 KiB, 4,096 goroutines",
        in_flight=4096,
        rival="jetstream",
        long=True,
    ),
    Work("go-transfers", "Go library: transfers, 64 goroutines", "go-transfers", light=True, shape=Shape(64)),
    Work(
        "go-transfers-processes",
        "Go library: transfers, 16 processes",
        "go-transfers",
        light=True,
        long=True,
        shape=Shape(processes=16),
    ),
    Work("publish", "publish, 1 KiB, frames of 256", "publish", 256, 1024, 8),
    # Shows whether the previous benchmark is limited by its number of frames in flight.
    Work("publish-deep", "publish, 1 KiB, frames of 256, 32 in flight", "publish", 256, 1024, 32),
    # Batches of 1 MiB, about librdkafka's default.
    Work("publish-wide", "publish, 1 KiB, frames of 1,024", "publish", 1024, 1024, 8),
    Work("consume", "consume a backlog, 1 KiB", "consume", 256, 1024, 8, stored=MILLION),
    Work("handler", "consume a backlog, 1 KiB, a handler of the SDK", "handler", stored=MILLION // 2),
    ONE,
    Work("forwarded", "transactions, 1 KiB, one in flight, simple API, forwarded", "forwarded", queues=1, light=True),
    Work("rate", "transactions, 1 KiB, 100/s", "transactions", rate=100.0, light=True),
    Work("end-to-end", "publish to consumer, 1 KiB, 100/s", "end-to-end", rate=100.0, light=True),
    Work("lone", "publish to a handler of the SDK, 1 KiB, 100/s", "lone", rate=100.0, light=True),
    Work("lone-half", "half message to a handler of the SDK, 1 KiB, 100/s", "lone-half", rate=100.0, light=True),
    replace(SMALL, key="backlog", name="small, on a backlog of 1 M", stored=MILLION, baseline=False),
    replace(
        SMALL, key="backlog-10m", name="small, on a backlog of 10 M", stored=10 * MILLION, baseline=False, long=True
    ),
    replace(SMALL, key="doubt", name="small, with 1 M in doubt", in_doubt=MILLION, baseline=False),
    Work("queues", "transactions, 256 B, frames of 64, 1,000 queues", "transactions", 64, 256, 8, queues=1000),
    replace(SMALL, key="shards", name="small, beside 100 idle shards", shards=SHARDS + IDLE_SHARDS, baseline=False),
    Work("idle-shards", "idle, 104 shards", "idle", shards=SHARDS + IDLE_SHARDS),
    Work("idle", "idle", "idle"),
    replace(SMALL, key="small-plain", name=f"{SMALL.name}, no TLS between nodes", tls=False),
    replace(LARGE, key="large-plain", name=f"{LARGE.name}, no TLS between nodes", tls=False),
    replace(ONE, key="one-plain", name=f"{ONE.name}, no TLS between nodes", tls=False),
    Work("neighbour", "a quiet tenant beside a flood, and the cost of authorization", "neighbour"),
    Work("start", "from start to ready", "start"),
)


def choose(only: str) -> list[Work]:
    """Return the workloads that match these keys in table order, or all but the long ones. Raises ValueError."""
    if not only:
        return [work for work in WORKS if not work.long]
    keys = [key.strip() for key in only.split(",")]
    unknown = sorted({key for key in keys if not any(fnmatchcase(work.key, key) for work in WORKS)})
    if unknown:
        raise ValueError(f"no such work: {', '.join(unknown)}; there are {', '.join(work.key for work in WORKS)}")
    return [work for work in WORKS if any(fnmatchcase(work.key, key) for key in keys)]
