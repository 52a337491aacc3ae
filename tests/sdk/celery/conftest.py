from contextlib import closing

import pytest

from tests.sdk.celery.workers import Processes


@pytest.fixture
def processes(tmp_path):
    with closing(Processes(tmp_path)) as made:
        yield made
