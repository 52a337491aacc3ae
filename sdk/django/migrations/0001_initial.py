"""Creates the client's tables, with the SQL that `tallymq migrate` prints."""

from django.db import migrations

from tallymq.databases.schema import table_names
from tallymq.django.operations import MakeTables


class Migration(migrations.Migration):
    """Reversing this also drops the markers of transactions that are still in doubt."""

    initial = True
    operations = [MakeTables(table_names())]  # noqa: RUF012 - Django's convention
