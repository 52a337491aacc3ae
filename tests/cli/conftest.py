"""Fixtures that run the CLI as a user does, and capture its output and exit code."""

from collections.abc import Iterator

import pytest

from tests.cli.canned import Canned, canned_server
from tests.support.cli.outcome import Tallymq
from tests.support.nodes import Cluster


@pytest.fixture(autouse=True)
def _clean_environment(clean_environment: None) -> None:
    """No variable of the developer's shell reaches a command."""


@pytest.fixture
def server() -> Iterator[Canned]:
    with canned_server() as canned:
        yield canned


@pytest.fixture
def tallymq(bare_cli: Tallymq, server: Canned) -> Tallymq:
    """Runs the program against the canned server."""
    return lambda *words: bare_cli("--server", server.address, *words)


@pytest.fixture
def node(bare_cli: Tallymq, cluster: Cluster) -> Tallymq:
    """Runs the CLI against the real node, with JSON output."""
    return lambda *words: bare_cli("--server", cluster.addresses, "--timeout", "60s", "-o", "json", *words)


@pytest.fixture
def other() -> Iterator[Canned]:
    with canned_server() as canned:
        yield canned
