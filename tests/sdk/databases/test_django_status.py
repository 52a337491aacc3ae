"""Django with CHECK_BY="pg_xact_status": PostgreSQL reports the outcome of a transaction, not of a savepoint."""

import contextlib
from collections.abc import Iterator

import pytest
from django.db import Error, transaction
from django.test import TestCase
from django.test.utils import override_settings

from tallymq import TallyError
from tallymq.memory import Broker
from tests.support.sdk.adapters import DUPLICATE
from tests.support.sdk.django import DjangoBank

pytestmark = [pytest.mark.needs_postgres, pytest.mark.usefixtures("django_project")]


@pytest.fixture
def world(django_postgres: None) -> Iterator[DjangoBank]:
    told = {"GROUP": "bank-a", "DATABASE": "postgresql", "CHECK_BY": "pg_xact_status"}
    with Broker() as place, override_settings(TALLYMQ={**told, "URL": place.url}):
        made = DjangoBank("postgresql", place)
        made.prepare()
        yield made
        made.tally.close()


def test_a_savepoint_rollback_in_djangos_atomic_block_rolls_its_half_messages_back(world: DjangoBank) -> None:
    from tallymq.django import publish

    with transaction.atomic(using=world.alias):
        with transaction.atomic(using=world.alias):
            publish("transfers", "released")
        with contextlib.suppress(KeyError), transaction.atomic(using=world.alias):
            publish("transfers", "in a block")
            raise KeyError
        manual = transaction.savepoint(using=world.alias)
        publish("transfers", "in a manual savepoint")
        transaction.savepoint_rollback(manual, using=world.alias)
        assert len(world.place.in_doubt()) == 1
    world.place.advance(6.1)
    assert world.bodies() == ["released"]


def test_a_transaction_cannot_commit_if_a_withdrawn_message_stays_in_doubt(world: DjangoBank) -> None:
    from tallymq.django import publish

    with transaction.atomic(using=world.alias):
        world.take()
        with contextlib.suppress(TallyError), transaction.atomic(using=world.alias):
            manual = transaction.savepoint(using=world.alias)
            publish("transfers", "withdrawn", timeout_s=1)
            with world.place.unreachable():
                transaction.savepoint_rollback(manual, using=world.alias)
    assert (world.balance(), world.place.messages("transfers")) == (1_000, [])


def test_a_savepoint_rollback_in_the_sdks_block_discards_its_messages(world: DjangoBank) -> None:
    from tallymq.django import atomic, publish

    with atomic():
        publish("transfers", "outer")
        with pytest.raises(KeyError), atomic():  # noqa: PT012
            publish("transfers", "rolled back")
            raise KeyError
    world.place.advance(6.1)
    assert world.bodies() == ["outer"]


def test_nothing_is_sent_if_postgresql_rolls_back_at_commit(world: DjangoBank) -> None:
    from tallymq.django import publish

    with transaction.atomic(using=world.alias):
        world.take()
        publish("transfers", "undone")
        with pytest.raises(Error):
            world.ask(DUPLICATE)
    world.place.advance(6.1)
    assert (world.balance(), world.settled(), world.bodies()) == (1_000, [("rolled back", "check")], [])


def test_the_rollback_after_a_test_case_does_not_contact_the_broker(world: DjangoBank) -> None:
    from tallymq.django import publish

    whole_class, one_test = transaction.atomic(using=world.alias), transaction.atomic(using=world.alias)
    whole_class._from_testcase = one_test._from_testcase = True
    with whole_class, one_test:
        with TestCase.captureOnCommitCallbacks(using=world.alias, execute=True), transaction.atomic(using=world.alias):
            publish("transfers", "committed for the test")
        assert world.bodies() == ["committed for the test"]
        publish("transfers", "left in doubt")
        world.tally.close()
        transaction.set_rollback(True, using=world.alias)
