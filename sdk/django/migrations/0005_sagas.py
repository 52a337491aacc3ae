"""Adds the tables of sagas to databases that were migrated before they existed."""

from django.db import migrations

from tallymq.django.operations import MakeTables


class Migration(migrations.Migration):
    """Reversing keeps the tables, because they may hold unfinished sagas."""

    dependencies = [("tallymq", "0004_messages")]  # noqa: RUF012 - Django's convention
    operations = [MakeTables([])]  # noqa: RUF012 - Django's convention
