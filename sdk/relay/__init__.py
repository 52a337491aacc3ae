r"""The relay: the program `tallymq relay`, which publishes the rows of a table with plain columns. Internal.

    source table --(intake)--> tallymq_outbox --(outbox shipper)--> topic
         \-------------------> tallymq_rejected

The intake only encodes rows and moves them, in one database transaction. Delivering each row once and in key order is
the job of the client's outbox shipper (`_outbox`), which runs in the same process.
"""
