"""Adds the tables of `tallymq relay` to databases that were migrated before they existed."""

from django.db import migrations

from tallymq.django.operations import MakeTables


class Migration(migrations.Migration):
    """Reversing keeps the tables, because they may hold unsent messages."""

    dependencies = [("tallymq", "0003_waiting")]  # noqa: RUF012 - Django's convention
    operations = [MakeTables([])]  # noqa: RUF012 - Django's convention
