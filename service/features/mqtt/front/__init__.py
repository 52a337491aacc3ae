"""MQTT's packets and connections.

`front` listens, `streams` hides the difference between TCP and WebSocket, and `connection` serves one client. `wire`
and `packets` are the codec, `messages` maps properties to headers, and `reasons` maps errors to reason codes.
"""
