"""The consumer side: groups, leases, acknowledgements, retries and dead letters.

Start with `in_flight`, which stores a group's unfinished messages, and then read `lease`.

- Delivery: `lease` gives messages out, and `acknowledgement` and `retry` end their leases. `skipping` passes over
  messages that are not for the group. `offsets` serves consumers that commit offsets instead. `retry_now` ends waits.
- Key order: `key_lock` within a queue, and `growth` across added queues.
- Dead letters: `dead_letter` deletes and compacts them, and `redrive` delivers them again.
- Groups: `group`, `group_options` and `group_deletion`. `provisional` holds messages for a group that has no consumer
  yet, `departure` takes a group off a topic, and `removal` deletes state in chunks.
- Moving a group: `reset` on a queue, `reset_log` in the metadata shard, `starting` where another group stands, and
  `failover` between mirrored sites.
- For inboxes: `replay_epoch` makes one apply a message again, and `unhandled` lists the offsets that have no row.
  `skip_horizon` makes one refuse such a message if it returns. `reruns` marks what a reset delivers again.

A *cursor* is one group's state on one queue. A set of offsets, such as `outstanding`, is an integer whose bit n stands
for `first_offset` + n (`model.bits`). `draft.grew` wakes the consumers that wait for a queue.
"""
