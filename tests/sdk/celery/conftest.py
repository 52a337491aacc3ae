from contextlib import closing

import pytest

from tallymq.celery import broker, notices
from tests.sdk.celery.workers import Processes


@pytest.fixture(autouse=True)
def close_clients():
    """The transport keeps its clients for the life of the process, where they would go on reconnecting."""
    notices.warn_once.cache_clear()
    yield
    while broker._brokers:
        broker._brokers.popitem()[1]._client.close()


@pytest.fixture
def processes(tmp_path):
    with closing(Processes(tmp_path)) as made:
        yield made
