# docs/runbooks/kubernetes.md describes how to install and operate this chart.

image:
  # Required: where you pushed the image of packaging/docker/Dockerfile.
  repository: ""
  # By default, the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# How the cluster is created. Never change these afterwards, except `zones`.
bootstrap:
  # By default, the name of the StatefulSet.
  cluster: ""
  # The first 3 to 5 pods form the cluster. Further pods join it with a token.
  nodes: 3
  shards: 4
  replicationFactor: 3
  # The zones of the first pods by ordinal, such as [east-a, east-b, east-c]. They do not schedule the pods. Once a
  # node has been added, replaced or removed, a change also needs `tallymq node set-zone`.
  zones: []

# A pod with an empty volume needs a join token. Set it after the installation, so that pods that have lost their
# volumes cannot form a new, empty cluster.
joinOnly: false
# Stops all nodes but keeps their pods, for a restore or a recovery.
maintenance: false

# The hook that stops a harmful upgrade or rollback. Its pod has the nodes' nodeSelector, tolerations, node affinity,
# priority class and service account.
upgradeCheck:
  enabled: true
  # Such as {sidecar.istio.io/inject: "false"}.
  podAnnotations: {}
  podLabels: {}

clusterDomain: cluster.local

tls:
  # Without TLS, anyone who reaches a pod controls the cluster, and credentials are not accepted.
  enabled: true
  # The Secret with ca.pem and ca-key.pem, and for gateways gateway.pem and gateway-key.pem. By default, NAME-tls.
  secretName: ""

# Accept the tokens of this Kubernetes cluster's service accounts. It is the `issuer` in the output of
# `kubectl get --raw /.well-known/openid-configuration`. Nodes then get a token, to read the API server's keys.
serviceAccountIssuer: ""
serviceAccountAudience: tallymq

# The volume of each node. A StatefulSet cannot change this later: edit the claims instead.
storage:
  size: 20Gi
  className: ""

nodes:
  replicas: 3
  # Settings of docs/configuration.md, such as `check_after_ms: 10s`. `hold_upgrades` is true here, so that
  # `helm rollback` can undo an upgrade until you run `tallymq cluster finish-upgrade`.
  settings: {}
  # Serve MQTT on port 8883, or on 1883 without TLS.
  mqtt: false
  # Serve RocketMQ's remoting protocol on port 9876.
  remoting: false
  # The HOST:PORT that its clients dial, if they are outside Kubernetes. By default it is the Service's.
  remotingAddress: ""
  # Further host names by which clients reach the Service.
  hosts: []
  # A Secret with tls.crt, tls.key and ca.crt: the certificate that clients see. cert-manager writes all three with a CA
  # issuer, but no ca.crt with an ACME issuer. Only gateways run without it, and then no ServiceMonitor can scrape them.
  certificateSecretName: ""
  service:
    type: ClusterIP
    annotations: {}
    # For listeners that `settings` turns on, such as {name: rocketmq-tls, port: 8081}.
    extraPorts: []
  # No CPU limit: throttling delays heartbeats. A memory limit must be at least 512Mi.
  resources:
    requests: {cpu: 1, memory: 2Gi}
  # Never put two pods on one machine. Turn it off for a test cluster with fewer machines than pods.
  onePerMachine: true
  # Time for a restarted pod to catch up before a rollout or an eviction stops the next. Keep it at least as long as
  # the cluster's DNS caches a pod's old address.
  readyAfterSeconds: 30
  # Keep it 40 s above drain_ms_max.
  terminationGracePeriodSeconds: 60
  nodeSelector: {}
  tolerations: []
  # `onePerMachine` adds its rule to this.
  affinity: {}
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}
  serviceAccountName: ""
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []

# The same keys as for nodes.
gateways:
  replicas: 0
  settings: {}
  mqtt: false
  remoting: false
  remotingAddress: ""
  hosts: []
  certificateSecretName: ""
  service:
    type: ClusterIP
    annotations: {}
    extraPorts: []
  resources:
    requests: {cpu: 500m, memory: 256Mi}
  onePerMachine: false
  readyAfterSeconds: 0
  terminationGracePeriodSeconds: 60
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}
  serviceAccountName: ""
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []

# Runs `tallymq relay`, which publishes the rows of a table in your database.
relay:
  # One is enough to send everything. A second takes over sooner than a pod restarts.
  replicas: 0
  # Required: the Secret with the key `database-url`, and with TLS the relay's access key as `credential`.
  secretName: ""
  # Further options, such as [--table, outbox, --columns, debezium].
  args: []
  resources:
    requests: {cpu: 250m, memory: 192Mi}
  onePerMachine: false
  terminationGracePeriodSeconds: 30
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}
  serviceAccountName: ""
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []

# By name, the Deployments of `tallymq sink`, which applies a topic to your database. Each overrides sinkDefaults.
sinks: {}
sinkDefaults:
  replicas: 1
  # Required, as for the relay.
  secretName: ""
  # Required, such as [orders, --group, archive, --into, orders].
  args: []
  resources:
    requests: {cpu: 250m, memory: 192Mi}
  onePerMachine: false
  terminationGracePeriodSeconds: 30
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}
  serviceAccountName: ""
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

# Needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}
