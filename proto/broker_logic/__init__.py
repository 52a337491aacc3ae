"""A broker's logic as plain functions and values, shared by the server and `memory://`.

A request passes through `decoding` (protobuf to the values of `model`), `validation` and `batches` (limits, which raise
`errors.Refused`), `translation` (values to state machine commands, and results to values) and `encoding` (values to
protobuf). `topics` and `groups` do the same for administration. Nothing here does I/O, reads a clock or needs more
than the client's dependencies.

To add a delivery option, add it to `ConsumerOptions`, `decoding.options_of` and `translation.lease_command`, and
implement it in `txn`. Both brokers then have it. A new RPC needs an entry in `sdk/memory/core.py` or `admin.py`.
"""
