"""Fixtures for tests that must give the same results on a node and in memory."""

import secrets

import pytest

from tallymq.memory import Broker


@pytest.fixture(params=["memory", "node"])
def url(request):
    if request.param == "node":
        yield request.getfixturevalue("cluster").url
        return
    with Broker(make_topics=False) as broker:
        yield broker.url


@pytest.fixture
def name():
    return f"n-{secrets.token_hex(6)}"
