"""MQTT 3.1.1 and 5. The behaviour is in `core.mqtt`.

`front` listens, `streams` hides the difference between TCP and WebSocket, and `connection` serves one client. `wire`
and `packets` are the codec, `messages` maps properties to headers, and `reasons` maps errors to reason codes.
"""
