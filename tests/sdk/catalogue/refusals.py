"""Where the client may differ from the bare driver. These lists only shrink."""

import re
from fnmatch import fnmatchcase
from typing import NamedTuple


class Refusal(NamedTuple):
    program: str
    """A pattern of program names."""
    drivers: str
    """Patterns of driver names, separated by spaces."""
    modes: str
    error: str
    """A part of the error's text."""


GUARDED = "block handler group"
POSTGRESQL = "*psycopg* *asyncpg"
ENDS_EARLY = "would end the database transaction"
UNDONE = "ended before its block"
REFUSALS = (
    # What would really commit.
    Refusal("ddl", "*mysql*", f"{GUARDED} bound atomic", ENDS_EARLY),
    Refusal("autocommit_off_for_a_while", "*mysql*", GUARDED, ENDS_EARLY),
    Refusal("script_with_two_transactions", POSTGRESQL, GUARDED, ENDS_EARLY),
    Refusal("commit_statement", "django*", "atomic", ENDS_EARLY),
    Refusal("script_with_transaction", "django*", "atomic", ENDS_EARLY),
    # A rollback is not taken for success.
    Refusal("caught_error_and_rollback*", "*", "block", UNDONE),
    Refusal("caught_error_and_rollback*", "*", "handler group", "rolled back by its own call"),
    Refusal("rollback_of_the_drivers_connection", "*", "block", UNDONE),
    Refusal("rollback_of_the_drivers_connection", "*", "handler group", "its transaction was rolled back"),
    Refusal("insert_or_else_update", "*", "block", UNDONE),
    Refusal("caught_error_without_rollback", POSTGRESQL, "block bound", "transaction is aborted"),
    Refusal("caught_error_without_rollback", POSTGRESQL, "handler group", "can only roll back"),
    Refusal("listener_swallows_an_error", POSTGRESQL, f"{GUARDED} bound", "transaction is aborted"),
    Refusal("set_rollback", "django*", GUARDED, "An error occurred in the current transaction"),
    # What needs the transaction to be over.
    Refusal("after_commit_sends_mail", "session*", GUARDED, "cannot stand in"),
    Refusal("staging_table_that_a_function_creates", POSTGRESQL, GUARDED, "cannot stand in"),
    Refusal("staging_table_in_a_script", POSTGRESQL, GUARDED, "cannot stand in"),
    Refusal("cursor_name_reused_after_commit", POSTGRESQL, GUARDED, "already exists"),
    Refusal("read_only_session_after_commit", "psycopg2", GUARDED, "cannot be used inside a transaction"),
    Refusal("isolation_level_as_first_statement", POSTGRESQL, "handler group", "must be called before any query"),
    Refusal("deferred_constraint_caught_at_commit", "*sqlite*", GUARDED, "FOREIGN KEY constraint failed"),
)


def refusal_of(driver, program, mode):
    """Return the refusal that is declared for a case, or None."""
    for each in REFUSALS:
        is_driver = any(fnmatchcase(driver, pattern) for pattern in each.drivers.split())
        if is_driver and fnmatchcase(program, each.program) and mode in each.modes.split():
            return each
    return None


def allowed_errors(program):
    """Return parts of the errors with which a generated program may be refused.

    Each comment names the test or the program that loses an effect without the refusal.
    """
    failures = {"duplicate", "orphan", "failed_commit"}
    work = {"write", "add", "publish", "durable", "swallow", "savepoint", "mail"} | failures
    drops_work = set()
    has_work = has_committed = drops_first_work = False
    for step in program.steps.split():
        has_work |= step in work
        if has_work and step in {"rollback", "close"} | failures:
            drops_work.add(step)
            drops_first_work |= not has_committed
        has_committed |= step == "commit"
        has_work &= step not in {"commit", "rollback"}
    allowed = []
    if drops_work and program.mode != "block":
        # caught_error_and_rollback
        allowed.append("rolled back by its own call")
    if drops_work and "discard" in program.listeners:
        # after_commit_sends_mail
        allowed.append("after_commit and rollback listeners")
    if "close" in drops_work or (drops_first_work and program.mode == "block"):
        # test_a_block_fails_if_its_cleanup_would_part_a_debit_from_its_message
        allowed.append(UNDONE)
    if "index" in program.listeners and re.search("add.* commit ", program.steps):
        # test_a_listener_that_replaces_the_objects_for_after_commit_is_refused
        allowed.append("replaced what they had collected")
    return allowed
