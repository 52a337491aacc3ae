{{- if .Values.relay.replicas -}}
{{- $name := printf "%s-relay" (include "tallymq.name" .) -}}
{{- $workload := dict "root" . "component" "relay" "name" $name "values" .Values.relay -}}
{{- $secret := required "set relay.secretName to a Secret with the key database-url" .Values.relay.secretName -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  {{- include "tallymq.metadata" $workload | nindent 2 }}
spec:
  replicas: {{ .Values.relay.replicas }}
  selector:
    matchLabels: {{- include "tallymq.selector" $workload | nindent 6 }}
  template:
    metadata:
      labels: {{- include "tallymq.selector" $workload | nindent 8 }}
      annotations: {{ toJson .Values.relay.podAnnotations }}
    spec:
      {{- include "tallymq.pod" $workload | nindent 6 }}
      containers:
        - name: relay
          command: [tallymq, relay, --listen-http, "0.0.0.0:7072"]
          args: {{ toJson .Values.relay.args }}
          {{- include "tallymq.container" $workload | nindent 10 }}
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
            - {name: TALLYMQ_SERVER, value: {{ include "tallymq.addresses" . | quote }}}
            - {name: TALLYMQ_CLUSTER, value: {{ include "tallymq.cluster" . | quote }}}
            - name: TALLYMQ_DATABASE_URL
              valueFrom:
                secretKeyRef: {name: {{ quote $secret }}, key: database-url}
            {{- if .Values.tls.enabled }}
            - {name: TALLYMQ_TLS_CA, value: /etc/tallymq/tls/ca.pem}
            - name: TALLYMQ_CREDENTIAL
              valueFrom:
                secretKeyRef: {name: {{ quote $secret }}, key: credential, optional: true}
            {{- end }}
            {{- with .Values.relay.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          volumeMounts:
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/tallymq/tls, readOnly: true}
            {{- end }}
            {{- with .Values.relay.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        {{- if .Values.tls.enabled }}
        - name: tls
          secret:
            secretName: {{ include "tallymq.tlsSecret" . | quote }}
            items:
              - {key: ca.pem, path: ca.pem}
        {{- end }}
        {{- with .Values.relay.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- if .Values.serviceMonitor.enabled }}
---
# A relay has no Service.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  {{- include "tallymq.metadata" $workload | nindent 2 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels: {{- include "tallymq.selector" $workload | nindent 6 }}
  podMetricsEndpoints:
    - port: web
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
{{- end }}
{{- end }}
