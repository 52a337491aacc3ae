"""The data model: commands, their outcomes, stored state and its keys, and the draft that buffers changes.

- What goes in and out: `commands`, their `outcomes`, and the `answers` of queries. They share `types`, and `versions`
  says which state machine version each command needs.
- What is stored: `keys` and `state`. `access`, `audit`, `layout`, `mirror` and `webhook` have the values of their
  subjects.
- Tools: `draft` buffers an entry's writes, `bits` handles sets of records, and `jumps` computes ages that leave out the
  jumps of a shard's time.
"""
