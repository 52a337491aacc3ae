"""What all callers of one node or gateway share.

`pool` divides one bounded resource among tenants, and `pools` holds those of a server. `byte_window` is a stream's part
of the budget of request bytes, which `memory` cuts when memory is short. `turns` shares the event loop among tenants,
and `time_slices` between long work and Raft. `refusals` slows down the callers that ignore retry times.

Whatever callers can fill is a pool from `core.pools`, taken in the principal's name where the resource is taken. A
front that holds a request authenticates first, calls `core.standing.admit`, and counts the bytes in
`core.pools.request_bytes`, a stream through a `ByteWindow`. It awaits `core.pools.turns` before each piece of work, and
registers its connections in `core.clients`. A limit that cannot be exceeded gets `TenantShares`.
"""
