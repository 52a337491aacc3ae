"""Keeps Alembic's autogenerate away from the client's tables."""

from tallymq.databases.schema import table_names

__all__ = ["include_object"]


def include_object(_item: object, name: str | None, kind: str, reflected: bool, compare_to: object, /) -> bool:
    """Tell autogenerate to skip TallyMQ's tables, which it would drop because no model describes them.

    Args:
        _item: The table, column, index or constraint.
        name: Its name.
        kind: Such as "table".
        reflected: Whether it was read from the database.
        compare_to: Its counterpart in the models or the database, or None.

    Returns:
        False for the client's tables, and for any other `tallymq_*` table without a model, such as a later version's.

    Example:
        context.configure(connection=connection, target_metadata=metadata, include_object=include_object)
    """
    if kind != "table" or name is None:
        return True
    return not (name in table_names() or (name.startswith("tallymq_") and reflected and compare_to is None))
