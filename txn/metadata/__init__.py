"""State of the metadata shard (topics, nodes, operations) and the state machine version.

- Topics and what is attached to them: `topic`, `mirror` and `webhook`. `owners` ties the last two to their owners.
- The cluster: `node` is the registry, `operation` adds, removes and replaces nodes, and `layout` stores the shards.
- Security: `access` has users and grants, `tenant` tenants and quotas, and `audit` the audit log. `deletions` tells a
  user or a tenant from an earlier one of its name.
- On every shard: `versioning` stores the state machine version that all members support.
"""
