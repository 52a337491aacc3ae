"""Consumers: subscriptions, flow control, handlers, the inbox and leases.

A message takes this path. Start with `consumer`.

    subscription -> buffer -> work_queue -> consumer -> handlers -> leases

- Before the first message: `options` validates the arguments, and `spec` holds them. `signature` reads what the handler
  takes, and `groups` registers with the group, under a name from `handler_names`.
- `group_claim` makes a consumer wait while its group runs on another database than its `inbox_identity`, or
  while the cluster lacks the filter of its `filter_mark`.
- Receiving: `subscription` has a stream to each node, and `credit` decides how much to ask for. `buffer` holds the
  messages (`received`) and keeps their leases alive, and `runs` links those of one key. `queue_turns` keeps a slow
  consumer fair to all queues. `broadcast` replaces the buffer for a consumer without a group.
- Handling: `work_queue` keeps a key's messages in sequence, and `handlers` calls the application. `group_commit`
  decides which messages share a transaction, and `interceptor` lets sagas wrap the call. For `receive()`, `puller`
  hands the messages to the program instead. `lazy_results` fails a handler that only returned its work.
- Failures: `failures` skips the later messages of a failed key, `isolation` runs suspect messages alone, and
  `inbox_outage` waits out the database. `blocked` postpones the messages whose rows another session holds.
  `final_failures` tells the interceptor of a message's last failure.
- Outcomes: `leases` sends acknowledgements, nacks, releases and extensions in batches, and `postponements` groups its
  delays.
- Logs: `conflict_log`, `dead_letter_log` and `lost_leases`.
"""
