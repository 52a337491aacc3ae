"""A client on either kind of broker, for the tests of dead letters."""

import pytest

from tallymq import Tally
from tallymq.memory import Broker


@pytest.fixture(params=["memory", "node"])
def tally(request):
    with Broker() as broker:
        url = broker.url if request.param == "memory" else request.getfixturevalue("cluster").url
        with Tally(url, compression="zstd") as client:
            yield client
