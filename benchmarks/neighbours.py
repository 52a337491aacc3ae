"""The noisy-neighbour row: a quiet tenant's p99 while another floods each front, and what authorization costs.

Both tenants use the same node and shard, and neither has a quota.
"""

import asyncio
import os
import secrets
import statistics
import subprocess
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager
from pathlib import Path

from benchmarks.flood import CALLERS, Callers
from benchmarks.measure import limit_s, module
from tallymq import Tally
from tallymq.admin import AccessKey, Grant
from tests.support.nodes import Cluster, Node
from tests.support.ports import free_port

FRONTS = ("native", "simple", "http", "rocketmq", "mqtt", "remoting")
LISTENERS = {"mqtt": "TALLYMQ_LISTEN_MQTT", "remoting": "TALLYMQ_LISTEN_ROCKETMQ_REMOTING"}
QUIET_PER_S = 100
QUIET, NOISY = "quiet/events", "noisy/events"


@contextmanager
def cluster_with_all_fronts(folder: Path) -> Iterator[Cluster]:
    """Start three nodes with one shard."""
    folder.mkdir()
    (folder / "secrets.key").touch(0o600)
    (folder / "secrets.key").write_text(secrets.token_hex(32))
    with Cluster.create(folder, 3, {"shards": 1, "secrets_key": str(folder / "secrets.key")}) as cluster:
        for node in cluster.nodes:
            node.environment = {name: f"127.0.0.1:{free_port()}" for name in LISTENERS.values()}
        cluster.start()
        yield cluster


def measure(folder: Path, seconds: float, warm_up_s: float) -> dict[str, float]:
    """Return the facts of the row."""
    with cluster_with_all_fronts(folder) as cluster:
        leader = cluster.node(cluster.wait_leaders()[0])
        with Tally(cluster.url) as tally:
            keys = {topic: add_tenant(tally, topic) for topic in (QUIET, NOISY)}
            cpu_us(leader, "simple", "", max(warm_up_s, 0.1))
            without = {front: cpu_us(leader, front, "", seconds) for front in FRONTS[:2]}
            tally.admin.set_auth_mode("enforcing", administrator="admin", key=AccessKey.generate())
        facts = {}
        for front, before in without.items():
            facts[f"{front}, leader's CPU us/request without authorization"] = round(before)
            facts[f"{front}, with it"] = round(cpu_us(leader, front, keys[NOISY], seconds))
        alone = facts["quiet p99 alone, ms"] = asyncio.run(quiet_p99_ms(leader, keys[QUIET], seconds, warm_up_s))
        for front in FRONTS:
            with flooding(leader, front, keys[NOISY], warm_up_s + seconds) as done:
                beside = asyncio.run(quiet_p99_ms(leader, keys[QUIET], seconds, warm_up_s))
            facts[f"times that beside a flood of {front}"] = round(beside / alone, 1)
            facts[f"{front} flood, requests/s"] = round(done[0] / (warm_up_s + seconds))
        return facts


def add_tenant(tally: Tally, topic: str) -> str:
    """Create a topic with its tenant, and return the key of a user who may publish to it."""
    tenant = topic.partition("/")[0]
    tally.admin.create_tenant(tenant)
    tally.admin.create_topic(topic, queues=1)
    key = AccessKey.generate()
    tally.admin.create_user(f"{tenant}/app", key, signing=True)
    tally.admin.add_grants(f"{tenant}/app", [Grant("administer", "tenant", tenant)])
    return key.credential


@contextmanager
def flooding(
    node: Node, front: str, key: str, seconds: float, callers: int = CALLERS, *, must_succeed: bool = True
) -> Iterator[list[int]]:
    """Flood a front from another process. After the block, the list holds the number of requests that succeeded."""
    others = dict.fromkeys(("http", "http_batch"), f"{node.host}:{node.metrics_port}")
    others |= {each: node.environment[name] for each, name in LISTENERS.items()}
    command = module("benchmarks.flood", front, others.get(front, node.client_address), NOISY, seconds, callers)
    done: list[int] = []
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, text=True, env=os.environ | {"TALLYMQ_CREDENTIAL": key}
    ) as child:
        try:
            assert child.stdout is not None
            child.stdout.readline()
            yield done
            done.append(int(child.communicate(timeout=limit_s(seconds))[0] or 0))
        finally:
            child.kill()
    if must_succeed and not done[0]:
        raise RuntimeError(f"no request of the flood of {front} succeeded")


def cpu_us(node: Node, front: str, key: str, seconds: float) -> float:
    """Return a node's CPU time per request of a flood."""
    with flooding(node, front, key, seconds) as done:
        before_s = node.cpu_s()
    return (node.cpu_s() - before_s) / done[0] * 1e6


async def quiet_p99_ms(node: Node, key: str, seconds: float, warm_up_s: float) -> float:
    latencies_ms = await quiet_latencies_ms(node, key, seconds, warm_up_s)
    return round(statistics.quantiles(latencies_ms, n=100, method="inclusive")[-1], 2)


async def quiet_latencies_ms(node: Node, key: str, seconds: float, warm_up_s: float) -> list[float]:
    """Publish at a steady rate through the simple API. A latency counts from when its request was due."""
    async with AsyncExitStack() as stack:
        send, began_s = await Callers(node.client_address, QUIET, key, stack).simple(), time.monotonic()

        async def timed(due_s: float) -> float:
            if not await send():
                raise RuntimeError("a request of the quiet tenant failed")
            return (time.monotonic() - due_s) * 1_000

        skipped, tasks = int(warm_up_s * QUIET_PER_S), []
        for number in range(skipped + max(int(seconds * QUIET_PER_S), 2)):
            due_s = began_s + number / QUIET_PER_S
            await asyncio.sleep(due_s - time.monotonic())
            tasks.append(asyncio.create_task(timed(due_s)))
        return (await asyncio.gather(*tasks))[skipped:]
