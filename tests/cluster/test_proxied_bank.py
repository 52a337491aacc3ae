"""Two banks exchange money through HAProxy and two gateways while gateways and nodes are killed."""

import random

import pytest

from tests.workloads.proxied_banks import GATEWAYS, run
from tests.workloads.two_banks import NODES, PARTS, report

pytestmark = [pytest.mark.needs_postgres, pytest.mark.needs_mariadb, pytest.mark.needs_haproxy]

SETTLE_S = 300.0


def expect_exact_books(folder, transfers, parts, seed, mode="half"):
    print(f"\nseed {seed}")
    outcome, calls = run(folder, transfers, parts, seed, SETTLE_S, mode)
    assert report(outcome) == 0
    assert outcome.kills.total() == len(parts)
    assert outcome.made + outcome.refused == transfers
    assert outcome.made > transfers // 2
    assert outcome.decided["in doubt"] == 0
    for gateway in ("gateway-1", "gateway-2"):
        assert all(calls[gateway, f"Broker/{method}"] for method in ("Prepare", "Commit", "Receive", "Ack")), calls
        assert calls[gateway, "Messaging/Acknowledge"], "the SDK bypassed the proxy"


@pytest.mark.soak
def test_the_books_are_exact_when_gateways_and_nodes_die(tmp_path):
    """One bank sends half messages. The other uses the outbox mode and group commit."""
    expect_exact_books(tmp_path, 600, (*GATEWAYS[:2], *NODES), seed=28, mode="outbox")


@pytest.mark.soak
@pytest.mark.alone
def test_the_books_are_exact_whatever_dies(tmp_path):
    expect_exact_books(tmp_path, 6_000, (*GATEWAYS, *PARTS) * 3, seed=random.SystemRandom().randrange(1 << 32))
