"""The producer side: frames, publishes, transactions, delayed messages and the queues they reach.

A record takes this path, and skips the stages in brackets that do not apply to it:

    frame -> publication or transaction -> [delayed] -> [hold_queue] -> placement -> queue

- Storing once: `frame` by a frame's identity, `request` by a request id, and `shipment` by an outbox row. `copies`
  stores what a mirror has read.
- Transactions: `transaction` prepares and decides. `check_schedule` and `check_backoff` time the checks. `coordinator`
  and `participant` are the two sides of a cross-shard transaction.
- Delays: `delayed` keeps records until they are due. `cancellation` removes one, which it finds in `delayed_index` or
  `purged_ids`.
- Becoming visible: `hold_queue` keeps a key's order, `placement` chooses the queue, and `queue` assigns the offset.
- Accounting: `body` counts the references to a Raft entry's bodies, and `usage` the bytes for quotas.

A *frame* is one request of a producer, with a *batch* of records for each queue. A *half batch* is a batch of half
messages. A stored batch is named by `index`, its Raft entry, and `batch`, its number within that entry. A set of its
records, such as `selected`, is an integer with one bit for each record (`model.bits`). A timer's `target` is the end of
the timer's key, which names what is due.
"""
