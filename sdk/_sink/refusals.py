"""Describes why a statement has failed: with the field for a dead letter, and without values for the log."""

import re
from collections.abc import Sequence
from decimal import Decimal

from tallymq._db import errors
from tallymq._sink.numbers import NUMBER
from tallymq._sink.templates import Template
from tallymq._sink.values import Parameter

# PostgreSQL's errors are SQLSTATEs, and MySQL's are numbers. The comments give their names in each database.
_TOO_LONG = "22001"  # string_data_right_truncation
_OVERFLOW = "22003"  # numeric_value_out_of_range
_SYNTAX_ERRORS = {
    "42601",  # syntax_error
    "54000",  # program_limit_exceeded
    "XX000",  # internal_error
}
_MYSQL_OVERFLOW = 1690  # ER_DATA_OUT_OF_RANGE
_FOREIGN_KEY = {
    "23503",  # foreign_key_violation
    1216,  # ER_NO_REFERENCED_ROW
    1217,  # ER_ROW_IS_REFERENCED
    1451,  # ER_ROW_IS_REFERENCED_2
    1452,  # ER_NO_REFERENCED_ROW_2
}
_POSTGRESQL_PLAIN = (
    "23",  # integrity_constraint_violation
    "25",  # invalid_transaction_state
    "40",  # transaction_rollback
    "428",  # datatype_mismatch, undefined_function and other mistakes in the statement
    "42501",  # insufficient_privilege
    "53",  # insufficient_resources
    "55",  # object_not_in_prerequisite_state
    "57",  # operator_intervention
)
"""Prefixes of the SQLSTATEs whose messages quote no value, and so may be logged."""
_MYSQL_PLAIN = {
    1048,  # ER_BAD_NULL_ERROR
    1142,  # ER_TABLEACCESS_DENIED_ERROR
    1143,  # ER_COLUMNACCESS_DENIED_ERROR
    1205,  # ER_LOCK_WAIT_TIMEOUT
    1213,  # ER_LOCK_DEADLOCK
    1264,  # ER_WARN_DATA_OUT_OF_RANGE
    1265,  # WARN_DATA_TRUNCATED
    1364,  # ER_NO_DEFAULT_FOR_FIELD
    1365,  # ER_DIVISION_BY_ZERO
    1406,  # ER_DATA_TOO_LONG
    1906,  # MariaDB's ER_WARNING_NON_DEFAULT_VALUE_FOR_GENERATED_COLUMN
    3105,  # ER_NON_DEFAULT_VALUE_FOR_GENERATED_COLUMN
    3819,  # ER_CHECK_CONSTRAINT_VIOLATED
    4025,  # MariaDB's ER_CONSTRAINT_FAILED
    *_FOREIGN_KEY,
}
"""The messages of these errors name only tables, columns and constraints, and so may be logged."""
_MYSQL_NAMES = {1062: "duplicate key", 1292: "incorrect value", 1366: "incorrect value", 1644: "SIGNAL"}
"""What the log says in place of a message that may quote a value."""


def lacks_other_row(error: Exception) -> bool:
    """Return whether a foreign key failed, so that the statement may succeed after another message."""
    is_of_sqlite = getattr(error, "sqlite_errorname", "") == "SQLITE_CONSTRAINT_FOREIGNKEY"
    return is_of_sqlite or not errors.codes(error).isdisjoint(_FOREIGN_KEY)


def is_integer_overflow(error: Exception) -> bool:
    """Return whether an expression overflowed on MySQL or SQLite."""
    return _MYSQL_OVERFLOW in errors.codes(error) or str(error) == "integer overflow"


def cause_without_values(error: BaseException) -> str:
    """Return the database's message if that cannot quote a value, and otherwise the error's name and code."""
    name = type(error).__name__
    if sqlite_name := getattr(error, "sqlite_errorname", ""):
        is_plain = errors.is_violation(error) and sqlite_name != "SQLITE_CONSTRAINT_TRIGGER"
        return errors.first_line(error) if is_plain else sqlite_name
    if number := next((each for each in errors.codes(error) if isinstance(each, int)), 0):
        return errors.first_line(error) if number in _MYSQL_PLAIN else f"{_MYSQL_NAMES.get(number, name)} ({number})"
    if state := errors.sqlstate(error):
        is_of_user = getattr(getattr(error, "diag", None), "source_function", "") == "exec_stmt_raise"
        is_plain = state.startswith(_POSTGRESQL_PLAIN) and not is_of_user
        return f"{name} ({state}): {errors.first_line(error)}" if is_plain else f"{name} ({state})"
    return name


def is_unparsable(error: Exception) -> bool:
    """Return whether a type of PostgreSQL refused a parameter with an unusual code, as tsvector does."""
    return errors.sqlstate(error) in _SYNTAX_ERRORS and bool(_named_parameter(error))


def refusal_reason(error: Exception, template: Template, values: Sequence[object]) -> str:
    """Describe an error of a statement that ran with these parameters. A constraint on the row names no field."""
    cause = errors.first_line(error)
    found = [
        parameter
        for number, (parameter, value) in enumerate(zip(template.parameters, values, strict=True), 1)
        if (
            _is_postgresql_cause(error, number, parameter, value)
            if parameter.dialect == "postgresql"
            else _is_named(error, parameter, value)
        )
    ]
    return f"statement failed: {found[0].described('is refused')}: {cause}" if found else f"statement failed: {cause}"


def _named_parameter(error: Exception) -> int:
    """Return the number of the parameter that PostgreSQL was parsing, or 0."""
    context = getattr(getattr(error, "diag", None), "context", None) or ""
    named = re.search(r"(?im)^[^\n\"']*portal[^\n$]*\$(\d+)", context)
    return int(named[1]) if named else 0


def _is_named(error: Exception, parameter: Parameter, value: object) -> bool:
    """MySQL and SQLite end the message with the column, or else with the value."""
    column = rf"(?:column|field) (?:\S*\.)?[`']?{re.escape(parameter.column)}[`']?(?: at row \d+)?\.?$"
    message = str(error.args[-1]) if error.args else ""
    return bool(parameter.column and re.search(column, message, re.IGNORECASE)) or message.endswith(f"value: '{value}'")


def _is_postgresql_cause(error: Exception, number: int, parameter: Parameter, value: object) -> bool:
    """PostgreSQL names a parameter that its type cannot parse, but not one that exceeds a column's size."""
    if named := _named_parameter(error):
        return named == number
    if not isinstance(value, str):
        return False
    state = errors.sqlstate(error)
    sizes = parameter.type.sizes
    if state is None:
        # The driver itself refuses a NUL, so the error has no SQLSTATE.
        return "\0" in value
    if sizes and parameter.type.element:
        return state == _TOO_LONG and parameter.type.element.name in str(error)
    if sizes and state == _OVERFLOW and parameter.type.kind == "decimal" and NUMBER.fullmatch(value):
        precision = sizes[0]
        scale = sizes[1] if len(sizes) == 2 else 0
        # The least value that rounds up to one digit too many: 999.995 for numeric(5, 2).
        return Decimal(value).copy_abs() >= Decimal(f"{'9' * precision}.5e{-scale}")
    if sizes and parameter.type.kind == "bit":
        return parameter.type.name in str(error) and len(value) != sizes[0]
    return state == _TOO_LONG and parameter.type.kind == "text" and bool(sizes) and len(value) > sizes[0]
