{{/* A relay or a sink. It takes a workload that also has its `command`, and the `path` of its values. */}}
{{- define "tallymq.connector" -}}
{{- $missing := printf "set %s.secretName to a Secret with the key database-url" .path -}}
{{- $secret := required $missing .values.secretName -}}
{{- $hasOwnUrl := false -}}
{{- range .values.extraEnv -}}
{{- $hasOwnUrl = or $hasOwnUrl (eq .name "TALLYMQ_DATABASE_URL") -}}
{{- end -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .name }}
  {{- include "tallymq.metadata" . | nindent 2 }}
spec:
  replicas: {{ .values.replicas }}
  selector:
    matchLabels: {{- include "tallymq.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "tallymq.podLabels" . | nindent 8 }}
      annotations: {{ toJson .values.podAnnotations }}
    spec:
      {{- include "tallymq.pod" . | nindent 6 }}
      containers:
        - name: {{ .command }}
          command: [tallymq, {{ .command }}, --listen-http, "0.0.0.0:7072"]
          args: {{ toJson .values.args }}
          {{- include "tallymq.container" . | nindent 10 }}
          readinessProbe:
            httpGet: {path: /health, port: web}
            timeoutSeconds: 5
          # Not /health, which fails while the database is down.
          livenessProbe:
            httpGet: {path: /metrics, port: web}
            periodSeconds: 30
            timeoutSeconds: 15
            failureThreshold: 6
          env:
            - {name: TALLYMQ_SERVER, value: {{ include "tallymq.addresses" .root | quote }}}
            - {name: TALLYMQ_CLUSTER, value: {{ include "tallymq.cluster" .root | quote }}}
            {{- if not $hasOwnUrl }}
            # Unlike a variable, the file follows the Secret. It would override a URL in extraEnv.
            - {name: TALLYMQ_DATABASE_URL_FILE, value: /etc/tallymq/database-url/url}
            {{- end }}
            {{- if .root.Values.tls.enabled }}
            - {name: TALLYMQ_TLS_CA, value: /etc/tallymq/tls/ca.pem}
            - name: TALLYMQ_CREDENTIAL
              valueFrom:
                secretKeyRef: {name: {{ quote $secret }}, key: credential, optional: true}
            {{- end }}
            {{- with .values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          volumeMounts:
            {{- if .root.Values.tls.enabled }}
            - {name: tls, mountPath: /etc/tallymq/tls, readOnly: true}
            {{- end }}
            - {name: tallymq-database-url, mountPath: /etc/tallymq/database-url, readOnly: true}
            {{- with .values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        {{- if .root.Values.tls.enabled }}
        - name: tls
          secret: {{- include "tallymq.nodesAuthority" .root | nindent 12 }}
        {{- end }}
        - name: tallymq-database-url
          secret:
            secretName: {{ quote $secret }}
            items: [{key: database-url, path: url}]
        {{- with .values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- if .root.Values.serviceMonitor.enabled }}
---
# It has no Service.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .name }}
  {{- include "tallymq.metadata" . | nindent 2 }}
    {{- with .root.Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels: {{- include "tallymq.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: web
      path: /metrics
      interval: {{ .root.Values.serviceMonitor.interval }}
{{- end }}
{{- end }}
