r"""The relay: the program `tallymq relay`, which publishes the rows of a table with plain columns. Internal.

    source table --(intake)--> tallymq_outbox --(outbox shipper)--> topic
         \-------------------> tallymq_rejected

The intake only encodes rows and moves them, in one database transaction. Delivering each row once and in key order is
the job of the client's outbox shipper (`_outbox`), which runs in the same process.

- `running` assembles the program. `intake` is its loop, and `moving` and `source_rows` have that loop's SQL.
- The source table: `table` is the user's description, `catalog` reads the real columns, and `layout` matches the two.
- A row: `encoding` makes its message, and `identity` its id. `holding` keeps it behind a rejected row of its key.
- Restores: `registration` and `notes` record the table in the database, `epochs` decides when its ids start anew, and
  `restores` sets aside the rows that could be applied twice.
- Operators: `status` and `metrics` count the rows, in the `database` that a command is given. `url_file` follows that
  database's URL when it changes. `resend` sends kept rows again.
"""
