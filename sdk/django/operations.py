"""The migration operations. They run raw SQL, because no model describes the client's tables or their grants."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from django.db import router
from django.db.migrations.operations.base import Operation

from tallymq.databases.schema import close_table, statements

if TYPE_CHECKING:
    from django.db.backends.base.schema import BaseDatabaseSchemaEditor
    from django.db.migrations.state import ProjectState


class MakeTables(Operation):
    """Creates all missing tables and indexes. Reversing drops the given `tables`. `sqlmigrate` shows both."""

    reversible = True
    reduces_to_sql = True

    def __init__(self, tables: Sequence[str]) -> None:
        self.tables = tuple(tables)

    def state_forwards(self, app_label: str, state: ProjectState) -> None:
        """No model changes."""

    def database_forwards(
        self,
        app_label: str,
        schema_editor: BaseDatabaseSchemaEditor,
        from_state: ProjectState,
        to_state: ProjectState,
    ) -> None:
        """Create the tables, if the project's routers allow it."""
        if router.allow_migrate(schema_editor.connection.alias, app_label):
            for sql in statements(schema_editor.connection.vendor):
                schema_editor.execute(sql, params=None)

    def database_backwards(
        self,
        app_label: str,
        schema_editor: BaseDatabaseSchemaEditor,
        from_state: ProjectState,
        to_state: ProjectState,
    ) -> None:
        """Drop the tables with their rows."""
        if router.allow_migrate(schema_editor.connection.alias, app_label):
            for table in reversed(self.tables):
                schema_editor.execute(f"DROP TABLE IF EXISTS {table}", params=None)

    def describe(self) -> str:
        """Return the description that `migrate --plan` shows."""
        return "Create TallyMQ's missing tables and indexes"


class CloseTable(Operation):
    """On PostgreSQL, closes the table of a model that was just created to PUBLIC and to the roles of web APIs."""

    reversible = True
    reduces_to_sql = True

    def __init__(self, model_name: str) -> None:
        self.model_name = model_name

    def state_forwards(self, app_label: str, state: ProjectState) -> None:
        """No model changes."""

    def database_forwards(
        self,
        app_label: str,
        schema_editor: BaseDatabaseSchemaEditor,
        from_state: ProjectState,
        to_state: ProjectState,
    ) -> None:
        """Revoke the grants, if the project's routers have allowed the table."""
        model = to_state.apps.get_model(app_label, self.model_name)
        connection = schema_editor.connection
        if connection.vendor == "postgresql" and self.allow_migrate_model(connection.alias, model):
            schema_editor.execute(close_table(model._meta.db_table), params=None)

    def database_backwards(
        self,
        app_label: str,
        schema_editor: BaseDatabaseSchemaEditor,
        from_state: ProjectState,
        to_state: ProjectState,
    ) -> None:
        """Nothing: the table is dropped next."""

    def describe(self) -> str:
        """Return the description that `migrate --plan` shows."""
        return f"Close the table of {self.model_name} to the visitors of web APIs"
