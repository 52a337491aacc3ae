{{/* The Service, disruption budget and ServiceMonitor of a workload (see _workload.tpl). */}}
{{- define "tallymq.companions" -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ .name }}
  annotations: {{ toJson .values.service.annotations }}
  {{- include "tallymq.metadata" . | nindent 2 }}
spec:
  type: {{ .values.service.type }}
  selector: {{- include "tallymq.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 7070}
    - {name: web, port: 7072}
    {{- if .values.mqtt }}
    - {name: mqtt, port: {{ include "tallymq.mqttPort" . }}}
    {{- end }}
    {{- if .values.remoting }}
    - {name: remoting, port: 9876}
    {{- end }}
    {{- with .values.service.extraPorts }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .name }}
  {{- include "tallymq.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "tallymq.selector" . | nindent 6 }}
{{- if .root.Values.serviceMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .name }}
  {{- include "tallymq.metadata" . | nindent 2 }}
    {{- with .root.Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels: {{- include "tallymq.selector" . | nindent 6 }}
  endpoints:
    - port: web
      path: /metrics
      interval: {{ .root.Values.serviceMonitor.interval }}
      # The dashboard and the alerts treat a job as one cluster.
      relabelings:
        - action: replace
          targetLabel: job
          replacement: {{ .root.Release.Namespace }}/{{ include "tallymq.name" .root }}
        # Unlike its address, a node's pod name survives a restart.
        - action: replace
          targetLabel: instance
          sourceLabels: [__meta_kubernetes_pod_name]
      {{- if .root.Values.tls.enabled }}
      scheme: https
      tlsConfig:
        {{- if .values.certificateSecretName }}
        serverName: {{ .name }}.{{ .root.Release.Namespace }}.svc
        ca:
          secret: {name: {{ quote .values.certificateSecretName }}, key: ca.crt}
        {{- else }}
        # Prometheus dials a pod's address. Every certificate of `tallymq certs` has this name.
        serverName: localhost
        ca:
          secret: {name: {{ include "tallymq.tlsSecret" .root | quote }}, key: ca.pem}
        {{- end }}
      {{- end }}
{{- end }}
{{- end }}
