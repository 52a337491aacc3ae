"""What clients and servers must agree on: the protobuf schemas, and the code that both sides run.

The `*_pb2*` stubs are generated and committed; `make stubs` regenerates them.

- Public schemas: `broker.proto` is the simple API, `messaging.proto` the native API, and `admin.proto` administration.
- Internal schemas: `hello.proto`, `raft.proto`, `snapshot.proto` and `relay.proto` between nodes, and
  `replicated.proto` in the log. `frames.proto` reads the native API without parsing batches, and `rocketmq.proto` is a
  part of RocketMQ's protocol.
- `light` frames the messages of the light transport.
- Errors and limits: `refusals` is the error table, and `bounds` has the limits that clients must know.
- Records: `headers`, `slices` of batches, `backup_records`, and what marks the messages of `sagas`.
- Ids and queues: `derived_ids`, `request_ids`, `key_hashes`, and `favoured_queues` for messages without a key.
- Security: `access_keys`, `credentials` and `certificates`.
- Operating a cluster: `lag`, `node_setup` and `zones`.
- Text: `utf8`, `parsing`, `config_text`, `timestamps` and `json_numbers`.
- `broker_logic` is the part of a broker that needs no server. `memory://` runs it too.

`fingerprint.json` pins the field numbers. `vectors.json` and `client_vectors.json` are test vectors for clients.
"""

CLUSTER_KEY = "tallymq-cluster"
"""The gRPC metadata key that names a call's intended cluster. A node of another cluster rejects the call."""

FORWARD_KEY = "tallymq-forward"
"""The gRPC metadata key that opts a call in to forwarding. Its value is `FORWARD_TO_LEADER`, or `FORWARD_TO_NODE`
followed by the name of the node that is to answer an Admin call."""
FORWARD_TO_LEADER = "leader"
FORWARD_TO_NODE = "node:"
