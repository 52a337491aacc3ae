"""Cross-shard transactions stay atomic on three real nodes, each of which is killed once."""

import sqlite3
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import grpc
import pytest

from tallymq import Message, Tally
from tallymq.proto import admin_pb2, admin_pb2_grpc
from tests.support.nodes import Cluster
from tests.support.sdk.banks import Bank, balance
from tests.support.waiting import wait_for

TOPICS = ("orders", "mails")
EACH = 6
ROUNDS = 12
PATIENCE_S = 300.0
LONG_S = 240.0


class ChangedMindError(Exception):
    """An error raised by application code."""


@pytest.fixture
def three(tmp_path: Path) -> Iterator[Cluster]:
    """Three nodes with a short check delay, and two topics over four shards."""
    settings = {"check_after_ms": 1_000, "orphan_after_ms": 500}
    with Cluster.create(tmp_path / "cluster", settings=settings) as cluster:
        cluster.start()
        for topic in TOPICS:
            cluster.create_topic(topic, 4)
        yield cluster


def decided_by(cluster: Cluster) -> set[str]:
    """Return who decided the transactions that any node knows of."""
    with grpc.insecure_channel(cluster.nodes[0].client_address) as channel:
        admin = admin_pb2_grpc.AdminStub(channel)
        found = admin.ListTransactions(admin_pb2.ListTransactionsRequest(limit=1_000), timeout=60)
        return {each.decided_by.partition(":")[0] for each in found.transactions}


@pytest.mark.long
def test_all_of_a_transaction_arrives_whichever_node_is_killed_meanwhile(three: Cluster, bank: Bank) -> None:
    lilei = bank("lilei")
    seen: dict[int, set[int]] = defaultdict(set)
    with (
        Tally(three.url, group="bank", checker=f"sqlite:///{lilei}", timeout_s=PATIENCE_S) as tally,
        closing(sqlite3.connect(lilei, timeout=60)) as connection,
    ):

        def handle(message: Message) -> None:
            said = message.json()
            seen[said["round"]].add(said["n"])

        for topic in TOPICS:
            tally.consumer(topic, group="reader", lease_s=5)(handle)
        tally.start()

        def transfer(number: int) -> None:
            with tally.transaction(connection) as tx:
                connection.execute("UPDATE account SET balance = balance - 1")
                for n in range(EACH):
                    tx.publish(TOPICS[n % 2], {"round": number, "n": n}, key=f"{number}-{n}")
                if number % 4 == 3:
                    raise ChangedMindError

        for number in range(ROUNDS):
            if number % 4 == 1:
                victim = three.nodes[number // 4]
                victim.kill()
                transfer(number)
                victim.start()
            elif number % 4 == 3:
                with pytest.raises(ChangedMindError):
                    transfer(number)
            else:
                transfer(number)
        wanted = {number: set(range(EACH)) for number in range(ROUNDS) if number % 4 != 3}
        wait_for("all of each that committed", lambda: seen == wanted, LONG_S)
    assert balance(lilei) == 1_000 - len(wanted)
    assert {"call", "coordinator"} <= decided_by(three)
