"""Refusals of what is asked of nodes and operations, as `refusals.py` has all others."""

from __future__ import annotations

from tallymq.proto.refusal import refusal

RULES = (
    refusal(
        "TXN-022 NODE_EXISTS ALREADY_EXISTS",
        "The cluster has a node of this name.",
        "Choose another name, or `tallymq node replace NAME NAME` if it lost its disk.",
    ),
    refusal(
        "TXN-023 NOT_A_MEMBER NOT_FOUND",
        "The node holds no copies of this cluster, and is not to hold any.",
        "See `tallymq node list` for those that do.",
    ),
    refusal(
        "TXN-024 TOO_MANY_NODES FAILED_PRECONDITION",
        "Five nodes hold copies already, or 16 where `copies` is below 5: there may be no more.",
        "Replace one with `tallymq node replace OLD NEW`, or remove one first.",
    ),
    refusal(
        "TXN-025 LAST_NODE FAILED_PRECONDITION",
        "It is the last node: the only copy of every shard is there.",
        "Add another node first, with `tallymq node add NAME`.",
    ),
    refusal(
        "TXN-026 OPERATION_IN_PROGRESS FAILED_PRECONDITION",
        "Another operation on nodes has not ended, and one runs at a time.",
        "Wait for it or cancel it: see `tallymq operation list`.",
        retryable=True,
    ),
    refusal(
        "TXN-027 UNKNOWN_OPERATION NOT_FOUND",
        "The cluster has no operation of this number, or has forgotten it.",
        "See `tallymq operation list` for the newest ones.",
    ),
    refusal(
        "TXN-028 OPERATION_ENDED FAILED_PRECONDITION",
        "The operation has ended.",
        "See how with `tallymq operation show ID`.",
    ),
    refusal(
        "TXN-029 OPERATION_CHANGED FAILED_PRECONDITION",
        "The operation can no longer end in the way that was seen: a node joined, or it was cancelled.",
        "Look at it again and decide anew.",
    ),
    refusal(
        "TXN-030 TOKEN_UNKNOWN PERMISSION_DENIED",
        "The cluster has given out no such token, or has taken it back.",
        "Copy the command that `tallymq node add` printed, all of it, or add the node again.",
    ),
    refusal(
        "TXN-031 TOKEN_USED PERMISSION_DENIED",
        "The token was used before, with another key.",
        "Each new machine needs a token of its own. If nobody you know used this one, cancel the operation.",
    ),
    refusal(
        "TXN-032 TOKEN_EXPIRED PERMISSION_DENIED",
        "The token's time is over.",
        "Run `tallymq node add` again for a new one.",
    ),
)

FACE = (
    refusal(
        "SERVICE-012 NO_AUTHORITY FAILED_PRECONDITION",
        "No node that can lead the metadata can sign certificates: none has the key of the cluster's authority.",
        "Set `peer_ca_key` on a node that `tallymq shard show 0` lists as a voter, start it again, and try again.",
    ),
    refusal(
        "SERVICE-013 COPIES_LEAVING UNAVAILABLE",
        "The copies that the node held before are still being taken out of the shards.",
        "It is tried again by itself; `tallymq operation list` shows how far it is.",
        retryable=True,
    ),
    refusal(
        "SERVICE-014 WOULD_LOSE_QUORUM FAILED_PRECONDITION",
        "A shard would be left with members of which no majority is reachable.",
        "Bring the nodes back that do not answer, or replace a dead one with `tallymq node replace OLD NEW`.",
    ),
    refusal(
        "SERVICE-015 LAST_COPY FAILED_PRECONDITION",
        "The only copy of a shard that is whole and reachable would go.",
        "Bring another node back, or add one, and wait until it has caught up.",
    ),
    refusal(
        "SERVICE-016 NODE_UNREACHABLE UNAVAILABLE",
        "The node is not connected to the one that answers.",
        "See `tallymq cluster health`, and try again once it is back.",
        retryable=True,
    ),
    refusal(
        "SERVICE-017 NOT_CAUGHT_UP UNAVAILABLE",
        "The node's copy lacks too much, or has too much still to apply, to lead the shard.",
        "Try again once it has caught up; `tallymq shard show SHARD` says how far it is.",
        retryable=True,
    ),
    refusal(
        "SERVICE-018 NOT_A_VOTER FAILED_PRECONDITION",
        "The node has no copy of the shard that may lead.",
        "See `tallymq shard show SHARD` for the voters.",
    ),
    refusal(
        "SERVICE-019 TRANSFER_FAILED UNAVAILABLE",
        "The shard was not handed over in time; its leader goes on for now.",
        "See who leads with `tallymq shard show SHARD`, and try again.",
        definite=False,
        retryable=True,
    ),
    refusal(
        "SERVICE-020 REGISTRY_NOT_READY UNAVAILABLE",
        "The cluster's nodes are not all in its registry yet.",
        "Try again in a moment.",
        retryable=True,
    ),
    refusal(
        "SERVICE-021 CHANGE_IN_PROGRESS UNAVAILABLE",
        "The shard's leader is busy with another change of its members, or has only just begun to lead.",
        "Try again in a moment.",
        retryable=True,
    ),
    refusal(
        "SERVICE-022 NOT_AN_OPERATOR PERMISSION_DENIED",
        "Only operators may change which nodes there are, or decide transactions by hand.",
        "Put the common name of its certificate into the nodes' setting `operators`, their authority into `client_ca`, "
        "set `client_certificate_required`, and show the certificate with --tls-cert and --tls-key.",
    ),
    refusal(
        "SERVICE-023 SINGLE_NODE FAILED_PRECONDITION",
        "This node was set up to be alone: it has no address for peers, so no other could reach it.",
        "Name it in its setting `members`, with where peers and clients reach it, start it again, then add the node.",
    ),
    refusal(
        "SERVICE-024 MEMBERSHIP_ENDED FAILED_PRECONDITION",
        "The membership of the node that this machine was has been taken away for good, and nobody hears it.",
        "To let the machine in again, run `tallymq node add NAME` and join with an empty --data.",
    ),
    refusal(
        "SERVICE-028 WRONG_ADDRESS INVALID_ARGUMENT",
        "The new machine gave an address at which the other nodes do not reach it.",
        "Start it again with --listen and --listen-peers, each with an address at which the others reach it.",
    ),
    refusal(
        "SERVICE-029 OTHER_CLUSTER UNAVAILABLE",
        "This node is of another cluster than the call is for.",
        "If this one is meant, name it (`cluster=` in Python, `--cluster` of tallymq) and start the program again.",
        retryable=True,
    ),
)
