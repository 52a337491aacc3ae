"""Fixtures for the tests that give a library's program its own clusters (`sites`)."""

from contextlib import ExitStack

import pytest

from tests.conformance.database import POSTGRESQL, Database


@pytest.fixture
def stack(tmp_path):
    with ExitStack() as made:
        yield made


@pytest.fixture
def database(stack):
    return stack.enter_context(Database(POSTGRESQL, stack.enter_context(POSTGRESQL.server()), "billing"))
