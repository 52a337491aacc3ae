{{/*
What nodes, gateways, relays and sinks share. Each template takes a workload: a dict with `root` (the chart's context),
`component` (node, gateway, relay, sink-NAME or upgrade-check), `name` and `values` (such as .Values.nodes).

`helm upgrade --reuse-values` keeps the defaults of the earlier chart, so a newer value may be missing altogether.
*/}}

{{- define "tallymq.selector" -}}
app.kubernetes.io/name: tallymq
app.kubernetes.io/instance: {{ quote .root.Release.Name }}
app.kubernetes.io/component: {{ .component }}
{{- end }}

{{- define "tallymq.podLabels" -}}
{{ include "tallymq.selector" . }}
{{- range $key, $value := .values.podLabels }}
{{- if hasKey (include "tallymq.selector" $ | fromYaml) $key }}
{{- fail (printf "podLabels must not set %s, by which the chart selects its pods" $key) }}
{{- end }}
{{ quote $key }}: {{ quote $value }}
{{- end }}
{{- end }}

{{/* It ends with the labels, so that a caller can add more. */}}
{{- define "tallymq.metadata" -}}
namespace: {{ quote .root.Release.Namespace }}
labels:
  {{- include "tallymq.selector" . | nindent 2 }}
  app.kubernetes.io/managed-by: {{ .root.Release.Service }}
{{- end }}

{{/* The fields of a pod's spec, except its containers and volumes. */}}
{{- define "tallymq.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
terminationGracePeriodSeconds: {{ .values.terminationGracePeriodSeconds }}
securityContext: {{- toYaml .root.Values.podSecurityContext | nindent 2 }}
nodeSelector: {{ toJson .values.nodeSelector }}
tolerations: {{ toJson .values.tolerations }}
{{- with .values.serviceAccountName }}
serviceAccountName: {{ quote . }}
{{- end }}
{{- with .root.Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- $affinity := deepCopy (.values.affinity | default dict) }}
{{- if .values.onePerMachine }}
{{- $required := "requiredDuringSchedulingIgnoredDuringExecution" }}
{{- $selector := dict "matchLabels" (include "tallymq.selector" . | fromYaml) }}
{{- $rule := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
{{- $anti := $affinity.podAntiAffinity | default dict }}
{{- $_ := set $anti $required (append (get $anti $required | default list) $rule) }}
{{- $_ := set $affinity "podAntiAffinity" $anti }}
{{- end }}
{{- with $affinity }}
affinity: {{- toYaml . | nindent 2 }}
{{- end }}
topologySpreadConstraints:
  {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
  - topologyKey: {{ . }}
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels: {{- include "tallymq.selector" $ | nindent 8 }}
  {{- end }}
{{- end }}

{{/* The fields of the container, except its command, probes, environment and mounts. */}}
{{- define "tallymq.container" -}}
{{- $image := .root.Values.image -}}
{{- $repository := required "set image.repository to where you pushed the image" $image.repository -}}
image: "{{ $repository }}:{{ $image.tag | default .root.Chart.AppVersion }}"
imagePullPolicy: {{ $image.pullPolicy }}
resources: {{ toJson .values.resources }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- if ne .component "upgrade-check" }}
ports:
  {{- if not .command }}
  - {name: client, containerPort: 7070}
  {{- end }}
  - {name: web, containerPort: 7072}
  {{- if .values.mqtt }}
  - {name: mqtt, containerPort: {{ include "tallymq.mqttPort" . }}}
  {{- end }}
  {{- if .values.remoting }}
  - {name: remoting, containerPort: 9876}
  {{- end }}
{{- end }}
{{- end }}

{{- define "tallymq.mqttPort" -}}
{{ ternary 8883 1883 .root.Values.tls.enabled }}
{{- end }}

{{- define "tallymq.probes" -}}
{{- $scheme := ternary "HTTPS" "HTTP" .root.Values.tls.enabled -}}
readinessProbe:
  httpGet: {path: /health, port: web, scheme: {{ $scheme }}}
  initialDelaySeconds: {{ .values.readyAfterSeconds }}
  periodSeconds: 5
  timeoutSeconds: 5
# Not /health, which fails without a quorum: restarting the survivors would prolong the outage.
startupProbe:
  httpGet: {path: /metrics, port: web, scheme: {{ $scheme }}}
  periodSeconds: 5
  timeoutSeconds: 5
  failureThreshold: 120
livenessProbe:
  httpGet: {path: /metrics, port: web, scheme: {{ $scheme }}}
  periodSeconds: 30
  timeoutSeconds: 15
  failureThreshold: 6
{{- end }}

{{/* The shared environment. It comes first, so that later values can refer to $(TALLYMQ_NODE). */}}
{{- define "tallymq.env" -}}
{{- $service := printf "%s.%s" .name .root.Release.Namespace -}}
{{- $hosts := list .name $service (print $service ".svc") (print $service ".svc." .root.Values.clusterDomain) -}}
- name: TALLYMQ_NODE
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
- {name: TALLYMQ_LISTEN, value: "0.0.0.0:7070"}
- {name: TALLYMQ_LISTEN_HTTP, value: "0.0.0.0:7072"}
{{- if .values.mqtt }}
- {name: TALLYMQ_LISTEN_MQTT, value: "0.0.0.0:{{ include "tallymq.mqttPort" . }}"}
{{- end }}
{{- if .values.remoting }}
- {name: TALLYMQ_LISTEN_ROCKETMQ_REMOTING, value: "0.0.0.0:9876"}
- name: TALLYMQ_ADVERTISE_ROCKETMQ_REMOTING
  value: {{ .values.remotingAddress | default (print $service ".svc:9876") | quote }}
{{- end }}
- {name: TALLYMQ_HTTP_HOSTS, value: {{ concat $hosts .values.hosts | join "," | quote }}}
{{- if .root.Values.tls.enabled }}
# For the command line under `kubectl exec`.
- {name: TALLYMQ_TLS_CA, value: /etc/tallymq/{{ if .values.certificateSecretName }}server/ca.crt{{ else }}tls/ca.pem{{ end }}}
{{- else if .values.certificateSecretName }}
{{- fail (printf "%ss.certificateSecretName needs tls.enabled" .component) }}
{{- else }}
- {name: TALLYMQ_INSECURE, value: "true"}
{{- end }}
{{- include "tallymq.settings" . }}
{{- with .values.extraEnv }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* The user's settings as variables. toJson keeps a large number from being written as 1e+09. */}}
{{- define "tallymq.settings" -}}
{{- $reserved := list "node" "cluster" "data" "members" "joins" "processes" "shards" "replication_factor" "copies"
    "listen" "listen_peers" "listen_http" "listen_mqtt" "advertise" "http_hosts" "insecure" "gateway" "upstream"
    "listen_rocketmq_remoting" "advertise_rocketmq_remoting"
    "server_certificate" "server_key" "peer_certificate" "peer_key" "peer_ca" "peer_ca_key" -}}
{{- $given := list -}}
{{- range .values.extraEnv }}
{{- $given = append $given (.name | trimPrefix "TALLYMQ_" | lower) }}
{{- end }}
{{- range $written, $value := .values.settings }}
{{- $key := $written | lower | replace "-" "_" }}
{{- $given = append $given $key }}
{{- if has $key $reserved }}
{{- fail (printf "%ss.settings.%s is set by the chart: see bootstrap, tls, hosts, mqtt and remoting" $.component $key) }}
{{- end }}
- name: {{ print "TALLYMQ_" (upper $key) | quote }}
  value: {{ ternary (toJson $value) (join "," $value) (kindIs "float64" $value) | quote }}
{{- end }}
{{- /* Not a default in values.yaml, which `helm upgrade --reuse-values` would leave out. */}}
{{- if and (eq .component "node") (not (has "hold_upgrades" $given)) }}
- {name: TALLYMQ_HOLD_UPGRADES, value: "true"}
{{- end }}
{{- end }}
