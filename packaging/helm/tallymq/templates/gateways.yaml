{{- if .Values.gateways.replicas -}}
{{- $name := printf "%s-gateway" (include "tallymq.name" .) -}}
{{- $workload := dict "root" . "component" "gateway" "name" $name "values" .Values.gateways -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  {{- include "tallymq.metadata" $workload | nindent 2 }}
spec:
  replicas: {{ .Values.gateways.replicas }}
  selector:
    matchLabels: {{- include "tallymq.selector" $workload | nindent 6 }}
  template:
    metadata:
      labels: {{- include "tallymq.podLabels" $workload | nindent 8 }}
      annotations: {{ toJson .Values.gateways.podAnnotations }}
    spec:
      {{- include "tallymq.pod" $workload | nindent 6 }}
      containers:
        - name: gateway
          command: [tallymqd, --gateway]
          {{- include "tallymq.container" $workload | nindent 10 }}
          {{- include "tallymq.probes" $workload | nindent 10 }}
          lifecycle:
            # Keep serving until the Service has stopped sending new connections here.
            preStop:
              exec: {command: [sleep, "5"]}
          env:
            {{- include "tallymq.env" $workload | nindent 12 }}
            - {name: TALLYMQ_CLUSTER, value: {{ include "tallymq.cluster" . | quote }}}
            - {name: TALLYMQ_UPSTREAM, value: {{ include "tallymq.addresses" . | quote }}}
            {{- if .Values.tls.enabled }}
            {{- if .Values.gateways.certificateSecretName }}
            - {name: TALLYMQ_SERVER_CERTIFICATE, value: /etc/tallymq/server/tls.crt}
            - {name: TALLYMQ_SERVER_KEY, value: /etc/tallymq/server/tls.key}
            {{- else }}
            - {name: TALLYMQ_SERVER_CERTIFICATE, value: /etc/tallymq/tls/gateway.pem}
            - {name: TALLYMQ_SERVER_KEY, value: /etc/tallymq/tls/gateway-key.pem}
            {{- end }}
            - {name: TALLYMQ_PEER_CERTIFICATE, value: /etc/tallymq/tls/gateway.pem}
            - {name: TALLYMQ_PEER_KEY, value: /etc/tallymq/tls/gateway-key.pem}
            - {name: TALLYMQ_PEER_CA, value: /etc/tallymq/tls/ca.pem}
            {{- end }}
            {{- if .Values.nodes.certificateSecretName }}
            - {name: TALLYMQ_UPSTREAM_CA, value: /etc/tallymq/upstream/ca.pem}
            {{- end }}
          volumeMounts:
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/tallymq/tls, readOnly: true}
            {{- end }}
            {{- if .Values.gateways.certificateSecretName }}
            - {name: server-certificate, mountPath: /etc/tallymq/server, readOnly: true}
            {{- end }}
            {{- if .Values.nodes.certificateSecretName }}
            - {name: upstream-ca, mountPath: /etc/tallymq/upstream, readOnly: true}
            {{- end }}
            {{- with .Values.gateways.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        {{- if .Values.tls.enabled }}
        - name: tls
          secret:
            secretName: {{ include "tallymq.tlsSecret" . | quote }}
            defaultMode: 0440
            # Not the CA's key, with which a gateway could pose as a node.
            items:
              - {key: ca.pem, path: ca.pem}
              - {key: gateway.pem, path: gateway.pem}
              - {key: gateway-key.pem, path: gateway-key.pem}
        {{- end }}
        {{- with .Values.gateways.certificateSecretName }}
        - name: server-certificate
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
        {{- if .Values.nodes.certificateSecretName }}
        - name: upstream-ca
          secret: {{- include "tallymq.nodesAuthority" . | nindent 12 }}
        {{- end }}
        {{- with .Values.gateways.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
---
{{ include "tallymq.companions" $workload }}
{{- end }}
