# Further values for all_values.yaml: zones, scheduling, labels and certificates from elsewhere.
bootstrap: {zones: [a, b, "3"]}
upgradeCheck: {podAnnotations: {sidecar.istio.io/inject: "false"}, podLabels: {team: bank}}
relay: &pod
  podLabels: {team: bank}
  priorityClassName: urgent
  affinity:
    nodeAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        nodeSelectorTerms: [{matchExpressions: [{key: pool, operator: Exists}]}]
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: rack, labelSelector: {matchLabels: {app: db}}}]
sinkDefaults: *pod
nodes: {<<: *pod, certificateSecretName: node-certificate}
gateways: {<<: *pod, certificateSecretName: gateway-certificate}
