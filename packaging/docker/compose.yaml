# Three nodes on one machine, for development. They use no TLS, so their ports are published on loopback only.
name: tallymq

x-settings: &settings
  TALLYMQ_INSECURE: "true"
  TALLYMQ_LISTEN_PEERS: 0.0.0.0:7071
  TALLYMQ_MEMBERS: node-1=node-1:7071/node-1:7070,node-2=node-2:7071/node-2:7070,node-3=node-3:7071/node-3:7070

x-node: &node
  build:
    context: ../..
    dockerfile: packaging/docker/Dockerfile
  restart: unless-stopped
  # Longer than drain_ms_max and the last flush together.
  stop_grace_period: 60s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    nofile: 65536

services:
  node-1:
    <<: *node
    environment:
      <<: *settings
      TALLYMQ_NODE: node-1
    ports: ["127.0.0.1:7070:7070", "127.0.0.1:7072:7072"]
    volumes: ["node-1:/var/lib/tallymq"]
  node-2:
    <<: *node
    environment:
      <<: *settings
      TALLYMQ_NODE: node-2
    ports: ["127.0.0.1:7170:7070", "127.0.0.1:7172:7072"]
    volumes: ["node-2:/var/lib/tallymq"]
  node-3:
    <<: *node
    environment:
      <<: *settings
      TALLYMQ_NODE: node-3
    ports: ["127.0.0.1:7270:7070", "127.0.0.1:7272:7072"]
    volumes: ["node-3:/var/lib/tallymq"]
  # Publishes the rows of tallymq_messages. Set TALLYMQ_DATABASE_URL, and start it with `--profile relay`.
  relay:
    <<: *node
    profiles: [relay]
    entrypoint: [tallymq, relay, --listen-http, "0.0.0.0:7072"]
    environment:
      TALLYMQ_SERVER: node-1:7070,node-2:7070,node-3:7070
      TALLYMQ_DATABASE_URL: ${TALLYMQ_DATABASE_URL:-}
    # The name of the host, for a database that runs there.
    extra_hosts: ["host.docker.internal:host-gateway"]
    ports: ["127.0.0.1:7372:7072"]
  # Applies a topic to a database. Set the four SINK_ variables, and start it with `--profile sink`.
  sink:
    <<: *node
    profiles: [sink]
    entrypoint: [tallymq, sink, --listen-http, "0.0.0.0:7072"]
    command: ["${SINK_TOPIC:-}", --group, "${SINK_GROUP:-}", --sql, "${SINK_SQL:-}", --expect-rows, "1"]
    environment:
      TALLYMQ_SERVER: node-1:7070,node-2:7070,node-3:7070
      TALLYMQ_DATABASE_URL: ${SINK_DATABASE_URL:-}
    extra_hosts: ["host.docker.internal:host-gateway"]
    ports: ["127.0.0.1:7472:7072"]

volumes:
  node-1:
  node-2:
  node-3:
