"""Statements on the bank's account, and on the client's own tables."""

TAKE = "UPDATE account SET balance = balance - 100 WHERE id = 'it'"
UNDOES = "INSERT OR ROLLBACK INTO account VALUES ('it', 0)"
AFTER = "INSERT INTO account VALUES ('after', 0)"
MARKERS = "SELECT txn_id, state FROM tallymq_txn"
