"""Adds an outbox index to databases that were migrated before it existed."""

from django.db import migrations

from tallymq.django.operations import MakeTables


class Migration(migrations.Migration):
    """The index skips rejected outbox rows. Reversing keeps it."""

    dependencies = [("tallymq", "0002_turn")]  # noqa: RUF012 - Django's convention
    operations = [MakeTables([])]  # noqa: RUF012 - Django's convention
