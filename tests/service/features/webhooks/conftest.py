import pytest

from tallymq.service.features.webhooks import assignment as webhook_assignment
from tallymq.service.features.webhooks import breaker, worker
from tests.service.features.webhooks.support import webhook_node
from tests.support.receiver import Receiver


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch):
    monkeypatch.setattr(worker, "HEARTBEAT_S", 0.02)
    monkeypatch.setattr(worker, "RETRY_S", 0.02)
    monkeypatch.setattr(breaker, "PAUSE_S_MIN", 0.005)
    monkeypatch.setattr(breaker, "PAUSE_S_MAX", 0.01)
    monkeypatch.setattr(webhook_assignment, "SETTLE_S", 0)
    monkeypatch.setattr(webhook_assignment, "SILENCE_S", 600)


@pytest.fixture
async def receiver():
    async with Receiver() as started:
        yield started


@pytest.fixture
async def hooks(tmp_path, receiver):
    async with webhook_node(tmp_path, receiver) as started:
        yield started
