"""Authorization: what a caller may do. `core.identity` finds out who the caller is.

The `authorizer` decides by the node's `policy`, and `revocation` ends the open calls that a new policy forbids.
`mqtt_grants` interprets the grants on MQTT topics.
"""
