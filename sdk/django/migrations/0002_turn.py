"""Adds the key lock table to databases that were migrated before it existed."""

from django.db import migrations

from tallymq.django.operations import MakeTables


class Migration(migrations.Migration):
    """Creates tallymq_turn, which consumers of key-ordered topics need."""

    dependencies = [("tallymq", "0001_initial")]  # noqa: RUF012 - Django's convention
    operations = [MakeTables(["tallymq_turn"])]  # noqa: RUF012 - Django's convention
