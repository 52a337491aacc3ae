"""The migration operation. It runs raw SQL, because no model describes the client's tables."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from django.db import router
from django.db.migrations.operations.base import Operation

from tallymq.databases.schema import statements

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
