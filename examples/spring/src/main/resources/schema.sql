-- The outcome of each transfer that was sent. Checks are answered from it.
CREATE TABLE IF NOT EXISTS debit (id text PRIMARY KEY, committed boolean NOT NULL);
-- The inbox: the transfers that have been credited.
CREATE TABLE IF NOT EXISTS credit (id text PRIMARY KEY);
