"""Raft for one shard, without I/O: it has no clock, thread, socket or file of its own.

Inputs are messages, ticks, sync notifications and proposals. Outputs are messages to send, entries to apply and
outcomes for callers.

- `consensus`: `Consensus`, the interface that the rest of the node uses. Start here.
- `raft`: `Raft`, the state machine: roles, elections, the follower's log, commit and apply.
- `adapter`: the only module that imports pysyncobj. `Raft` extends its `SyncObj` through it.
- `journal`, `messages`, `state`: the shard's log, the peer messages, and the settings and shared types.

`Raft` owns the parts below. Only `Raft` changes role, term, vote, member ID, log, commit index and applied index. A
part that needs such state reads it through the read-only `state.RaftView`.

- `progress`: each follower's progress, votes and quorums.
- `replication`, `deferral`: the leader's AppendEntries, and which followers get them in batches.
- `read_index`: linearizable reads.
- `transfer`: leadership transfer.
- `configuration`: the configurations in the log, and the checks on a configuration change.
- `admission`: which incoming messages are meant for this replica.
- `removal`: removal notices.
- `rejoin`: recovery of a replica that lost durable state.
- `outbox`: messages held until term and vote are synced.
- `pending`: proposals that wait to be applied.

Terms beyond the Raft paper (`raftlog.membership` has the rules for IDs):

- The *base* of a log is the index and term of the last entry that a snapshot or compaction has replaced.
- A *member ID* names one replica in the configuration: the node's name for a bootstrap member, and `node+K` for a
  member that entry K added. K is the member's *incarnation*.
- A *storage ID* names the durable state of a replica. It is 0 at first, and is drawn anew whenever the replica loses or
  discards its state. A message's *address* is the recipient's member ID and storage ID.
- A replica's *promises* are its votes and the entries that it has reported durable. Other members rely on them.
- An entry is *synced* on a node once the group commit that holds it is durable there.

`docs/decisions/pysyncobj.md` lists the pysyncobj faults that these modules fix.
"""
