# Values that use most of the chart.
image: {repository: example.com/tallymq, pullSecrets: [registry]}
storage: {className: fast}
serviceAccountIssuer: https://issuer.example.com
serviceMonitor: {enabled: true, labels: {release: prometheus}}
nodes: &workload
  replicas: 5
  settings: {produce_bytes_max: 1073741824, Drain-Ms-Max: 10s, validate_records: false, operators: [ann, bo]}
  mqtt: true
  remoting: true
  hosts: [mq.example.com]
  service: {type: LoadBalancer, annotations: {a: b}, extraPorts: [{name: rocketmq-tls, port: 8081}]}
  nodeSelector: {disk: ssd}
  tolerations: [{key: dedicated, operator: Exists}]
  podAnnotations: {a: b}
  serviceAccountName: backups
  extraEnv: [{name: A, value: b}]
  extraVolumes: [{name: keys, secret: {secretName: keys}}]
  extraVolumeMounts: [{name: keys, mountPath: /keys}]
gateways: *workload
relay: {replicas: 2, secretName: bank, args: [--table, outbox, --columns, debezium], extraEnv: [{name: A, value: b}]}
sinkDefaults: {secretName: shop}
sinks: {a: {args: [a, --group, g, --into, t], replicas: 0}, b: {args: [b, --group, g, --sql, "CALL p(:x, 'y')"]}}
