"""MQTT's behaviour on a node or gateway, without its packets. See docs/decisions/mqtt.md.

The `hub` has a `session` for each connection. A session sends through the `publisher`. Its `subscriptions` fill its
`outbox` from the topics' `feeds`, from retained messages, or from a consumer group if they are `shared`, and it saves
`checkpoints`. `names` and `catalog` map MQTT topics to topics, and `calls` reaches the replicated state.
`epochs` adapts a session after a recovery.
"""
