"""Adds the tables of `keep_sent` to databases that were migrated before they existed."""

from django.db import migrations

from tallymq.django.operations import MakeTables


class Migration(migrations.Migration):
    """Reversing keeps the tables, because a restored cluster may need their rows."""

    dependencies = [("tallymq", "0006_pruning")]  # noqa: RUF012 - Django's convention
    operations = [MakeTables([])]  # noqa: RUF012 - Django's convention
