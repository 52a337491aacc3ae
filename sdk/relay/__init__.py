r"""The implementation of `tallymq relay`, which publishes the rows of a table with plain columns. Internal.

    source table --(intake)--> tallymq_outbox --(the client's relay)--> topic
         \-------------------> tallymq_rejected

The intake only encodes rows and moves them, in one database transaction. Delivering each once and in key order is the
job of the relay that every client has (`_outbox/relay.py`).
"""
