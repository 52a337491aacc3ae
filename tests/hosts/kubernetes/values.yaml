# The guest is one machine with one CPU. Probes, timeouts and the grace period keep their defaults.
nodes:
  onePerMachine: false
  resources:
    requests: {cpu: 200m, memory: 512Mi}
gateways:
  resources:
    requests: {cpu: 50m}
