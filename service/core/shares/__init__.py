"""What all callers of one node or gateway share.

`pool` divides one bounded resource among tenants, and `pools` holds those of a server. `byte_window` is a stream's part
of the budget of request bytes, which `memory` cuts when memory is short. `turns` shares the event loop among tenants,
and `time_slices` between long work and Raft.
"""
