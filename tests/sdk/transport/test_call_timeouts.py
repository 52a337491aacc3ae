"""Every call takes a timeout, including calls that a commit carries out. The shortest of several applies."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from django.conf import settings
from django.db import transaction
from django.test.utils import override_settings
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

from tallymq import AsyncTally, Message, Tally, Unavailable
from tallymq.memory import Broker
from tests.support.sdk.banks import balance
from tests.support.sdk.django import DjangoBank

pytestmark = pytest.mark.usefixtures("django_project")

SHORT_S = 0.3
LONG_S = 600.0
"""The client's default timeout. A call that takes a sixth of it has waited too long."""
SUBTRACT = text("UPDATE account SET balance = balance - 100")


@contextmanager
def soon_unavailable() -> Iterator[None]:
    began = time.monotonic()
    with pytest.raises(Unavailable):
        yield
    assert time.monotonic() - began < LONG_S / 10


def test_a_sessions_commit_takes_no_longer_than_its_messages_may(path: Path) -> None:
    engine = create_engine(f"sqlite:///{path}")
    sessions = sessionmaker(engine)
    with Broker() as broker, Tally(broker.url, group="bank", checker=engine, timeout_s=LONG_S) as tally:
        tally.bind(sessions)
        with broker.unreachable(), soon_unavailable(), sessions.begin() as session:
            session.execute(SUBTRACT)
            tally.publish(session, "transfers", b"", timeout_s=SHORT_S)
            tally.publish(session, "transfers", b"")
    assert balance(path) == 1_000
    engine.dispose()


async def test_an_async_sessions_commit_takes_no_longer_than_its_messages_may(path: Path) -> None:
    engine = create_async_engine(f"sqlite+aiosqlite:///{path}")
    sessions = async_sessionmaker(engine)
    with Broker() as broker:
        async with AsyncTally(broker.url, group="bank", checker=engine, timeout_s=LONG_S) as tally:
            tally.bind(sessions)
            with broker.unreachable(), soon_unavailable():
                async with sessions.begin() as session:
                    await session.execute(SUBTRACT)
                    await tally.publish(session, "transfers", b"")
                    await tally.publish(session, "transfers", b"", timeout_s=SHORT_S)
    assert balance(path) == 1_000
    await engine.dispose()


@pytest.mark.parametrize("django_bank", ["default"], indirect=True)
def test_django_and_sdk_blocks_commit_within_their_messages_timeout(django_bank: DjangoBank) -> None:
    from tallymq.django import atomic, publish

    with override_settings(TALLYMQ={**settings.TALLYMQ, "TIMEOUT_S": LONG_S}), django_bank.place.unreachable():
        with soon_unavailable(), atomic():
            django_bank.take()
            publish("transfers", b"", timeout_s=SHORT_S)
            publish("transfers", b"")
        with soon_unavailable(), transaction.atomic():
            django_bank.take()
            publish("transfers", b"", timeout_s=SHORT_S)
        with soon_unavailable():
            publish("transfers", b"", timeout_s=SHORT_S)
        django_bank.tally.close()
    assert django_bank.balance() == 1_000


def test_the_start_timeout_covers_the_session_and_the_consumers(path: Path) -> None:
    def handle(_message: Message) -> None:
        """Do nothing."""

    with Broker() as broker, broker.unreachable():
        for options in ({}, {"group": "bank", "checker": f"sqlite:///{path}"}):
            with Tally(broker.url, timeout_s=LONG_S, **options) as tally:
                tally.consumer("transfers", group="readers")(handle)
                with soon_unavailable():
                    tally.start(timeout_s=SHORT_S)
