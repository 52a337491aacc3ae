"""The native gRPC API: the Messaging and Admin services.

- Services: `messaging` and `admin`, which `services` lists. Start with `messaging`.
- Streams: `produce` for frames, `session` for checks, `subscription` for deliveries, and `routes` for leaders.
- `light` is a second transport for `produce`, and `offers` invites clients to it.
- `leases` answers the requests about leases, both unary and on a subscription.
"""
