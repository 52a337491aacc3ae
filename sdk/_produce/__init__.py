"""The producer engine: batches concurrent callers into frames and sends them to shard leaders.

A message takes this path. Start with `engine`.

    engine -> admission -> batcher -> dispatch -> connection -> answers

- `admission` keeps a key's messages in call order while they wait, and `keyless` chooses a queue for the others.
- `batcher` builds the frames, and `sequences` makes their numbers unpredictable. `linger` lets decisions travel with
  the next frame.
- `dispatch` sends a frame to its shard's leader and retries it, over the `connection` to that node. `move` takes
  that connection from gRPC to the light transport.
- `answers` gives each caller its part of the reply.
- `ownership` keeps checks away from the half messages that this process will decide, and `late_rollback` rolls them
  back after the client has closed.
- `undecided` follows the decisions that no caller waits for, so that a flush can. `lookup` asks the broker about one
  transaction.
"""
