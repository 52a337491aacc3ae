"""Delivery: leases messages to consumers as their credit allows, and settles the leases.

Start with `consumers`, and then read `delivery`. The replicated rules are in `txn.consumption`.

- One consumer: a front holds a `subscription` and supplies its `sink`. `member` has its credit.
- Leasing: `delivery` proposes leases, with `filtering` and `priorities`. `watches` wakes other servers' pollers.
  `rotations` lets a topic's queues take turns in fetches.
- Backpressure: `window` for one consumer, and `unsent` for the node.
- Settling: `leases`. `undelivered` and `open_leases` deal with messages that never reached their consumer.
- Groups: `groups` creates them, `positions` sets where they start, and `presence` knows which have consumers.
- Agreement within a group: each server reports its `filter_holds` and `handler_watches`. The metadata shard's leader
  compares them in `filter_claims` and `handler_registry`. `unfiltered` knows the consumers that state no filter.
  Consumers with an inbox call `database_claims` themselves, which says whether they must wait for another database.
- Other reads: `queue_reads` for broadcasts, and `dead_letter_reads`.
"""
