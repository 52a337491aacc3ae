"""SQL that holds a sender of examples/accounts.sql on PostgreSQL at a chosen step."""

# A transaction that has changed an account waits inside its COMMIT while a test holds the advisory lock.
COMMIT_GATE = """
CREATE FUNCTION gate() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN NULL; END';
CREATE CONSTRAINT TRIGGER gate AFTER UPDATE ON account INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION gate();
"""
BEFORE_THE_UPDATE = "SELECT FROM account FOR UPDATE"
IN_THE_COMMIT = "SELECT pg_advisory_xact_lock(1)"
