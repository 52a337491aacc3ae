"""An in-memory broker that can refuse frames, with the topics "a" and "b"."""

from collections.abc import Iterator

import pytest

from tests.support.faulty_broker import FaultyBroker


@pytest.fixture
def broker() -> Iterator[FaultyBroker]:
    with FaultyBroker(make_topics=False) as made:
        for name in ("a", "b"):
            made.create_topic(name, 1)
        yield made
