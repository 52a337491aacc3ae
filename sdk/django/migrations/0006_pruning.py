"""Adds the tables for pruning the inbox to databases that were migrated before they existed."""

from django.db import migrations

from tallymq.django.operations import MakeTables


class Migration(migrations.Migration):
    """Reversing keeps the tables, because without them a replay would be applied twice."""

    dependencies = [("tallymq", "0005_sagas")]  # noqa: RUF012 - Django's convention
    operations = [MakeTables([])]  # noqa: RUF012 - Django's convention
