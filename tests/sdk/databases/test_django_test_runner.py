"""`manage.py test` can drop its database after tests that have started the client."""

import os
import subprocess
import sys

import pytest

pytestmark = [pytest.mark.long, pytest.mark.needs_postgres]

TESTS = """
import gc
from django.db import connection
from django.test import TransactionTestCase
from tallymq.django import atomic, consumer, publish, tally
from tallymq.memory import broker

gc.disable()  # The collector would close forgotten connections.

class Handlers(TransactionTestCase):
    def test_both_run(self):
        handled = []
        consumer("orders")(lambda message, db: handled.append(db.cursor()))
        consumer("orders", group="audit", inbox=False)(lambda message: handled.append(connection.cursor()))
        tally().start()
        with atomic():
            publish("orders", {})
        broker("shop").wait_until_idle(60)
        self.assertEqual(len(handled), 2)
"""


@pytest.mark.parametrize(
    ("mode", "options"), [("half", {"OPTIONS": {"pool": True}}), ("outbox", {"CONN_MAX_AGE": None})]
)
def test_the_client_leaves_no_connection_to_the_test_database(postgres, tmp_path, mode, options):
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": mode, "USER": "bank", "HOST": "127.0.0.1"}
    settings = {
        "INSTALLED_APPS": ["tallymq.django"],
        "DATABASES": {"default": {**database, "PORT": postgres.port, **options}},
        "TALLYMQ": {"URL": "memory://shop", "SERVICE": "shop", "MODE": mode},
    }
    (tmp_path / "settings.py").write_text("".join(f"{name} = {value!r}\n" for name, value in settings.items()))
    (tmp_path / "shop_tests.py").write_text(TESTS)
    command = [sys.executable, "-m", "django", "test", "--settings=settings", "--noinput", "shop_tests"]
    environment = {**os.environ, "PYTHONPATH": str(tmp_path)}
    ran = subprocess.run(
        command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=300, check=False
    )
    assert ran.returncode == 0, ran.stderr
    assert "Ran 1 test" in ran.stderr
