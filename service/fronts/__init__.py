"""The protocols that a node serves. A front only translates between its wire format and the core.

- `native` serves the Messaging and Admin services, and `simple` the Broker service. Both build on `grpc`.
- `rocketmq` serves RocketMQ 5's gRPC protocol.
- `http` serves the HTTP API and the web console.
- `admin` has the administrative handlers that gRPC and HTTP share.
- `listening` checks addresses and sets up TLS, and `listener` binds the TCP ports of an optional front.

The fronts of MQTT and of RocketMQ's remoting protocol are in `service.features`.

`service/server/fronts.py` lists the fronts that every server has. Fronts do not import each other. One that listens
with TLS implements `follow_certificates`, so that it serves a renewed certificate without a restart.
"""
