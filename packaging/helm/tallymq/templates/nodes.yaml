{{- $name := include "tallymq.name" . -}}
{{- $workload := dict "root" . "component" "node" "name" $name "values" .Values.nodes -}}
{{- if lt (int .Values.nodes.replicas) (int .Values.bootstrap.nodes) -}}
{{- fail "nodes.replicas must be at least bootstrap.nodes" -}}
{{- end -}}
{{- range $written, $_ := .Values.nodes.settings -}}
{{- if and $.Values.serviceAccountIssuer (regexMatch "(?i)^jwt[_-](issuer|audience|keys)" $written) -}}
{{- fail (printf "nodes.settings.%s is set by serviceAccountIssuer: a cluster has one issuer" $written) -}}
{{- end -}}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "tallymq.metadata" $workload | nindent 2 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.nodes.replicas }}
  # No pod is ready without a quorum, so they must start together. An update then restarts one at a time, but
  # ignores the state of lower ordinals: see upgrade-check.yaml.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "tallymq.selector" $workload | nindent 6 }}
  template:
    metadata:
      labels: {{- include "tallymq.podLabels" $workload | nindent 8 }}
      annotations:
        checksum/config: {{ include (print .Template.BasePath "/config.yaml") . | sha256sum | quote }}
        {{- with .Values.nodes.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "tallymq.pod" $workload | nindent 6 }}
      containers:
        - name: node
          {{- if .Values.maintenance }}
          command: [sh, -c, "trap 'exit 0' TERM; sleep infinity & wait"]
          {{- else }}
          command: [sh, /etc/tallymq/config/start-node.sh]
          {{- include "tallymq.probes" $workload | nindent 10 }}
          {{- end }}
          {{- include "tallymq.container" $workload | nindent 10 }}
          env:
            {{- include "tallymq.env" $workload | nindent 12 }}
            - {name: CLUSTER, value: {{ include "tallymq.cluster" . | quote }}}
            - {name: JOIN_ADDRESSES, value: {{ include "tallymq.addresses" . | quote }}}
            - {name: JOIN_ONLY, value: {{ quote .Values.joinOnly }}}
            - {name: TALLYMQ_DATA, value: /var/lib/tallymq/tallymq-data}
            - {name: TALLYMQ_ADVERTISE, value: "$(TALLYMQ_NODE).{{ include "tallymq.domain" . }}:7070"}
            # A joining node advertises this address. The pod's /etc/hosts resolves it.
            - {name: TALLYMQ_LISTEN_PEERS, value: "$(TALLYMQ_NODE).{{ include "tallymq.domain" . }}:7071"}
            {{- if .Values.tls.enabled }}
            {{- if .Values.nodes.certificateSecretName }}
            - {name: TALLYMQ_SERVER_CERTIFICATE, value: /etc/tallymq/server/tls.crt}
            - {name: TALLYMQ_SERVER_KEY, value: /etc/tallymq/server/tls.key}
            {{- else }}
            - {name: TALLYMQ_SERVER_CERTIFICATE, value: /run/tallymq/$(TALLYMQ_NODE).pem}
            - {name: TALLYMQ_SERVER_KEY, value: /run/tallymq/$(TALLYMQ_NODE)-key.pem}
            {{- end }}
            # These override the copies that a joined node has in its volume, which would miss a new CA.
            - {name: TALLYMQ_PEER_CERTIFICATE, value: /run/tallymq/$(TALLYMQ_NODE).pem}
            - {name: TALLYMQ_PEER_KEY, value: /run/tallymq/$(TALLYMQ_NODE)-key.pem}
            - {name: TALLYMQ_PEER_CA, value: /etc/tallymq/tls/ca.pem}
            - {name: TALLYMQ_PEER_CA_KEY, value: /etc/tallymq/tls/ca-key.pem}
            {{- end }}
            {{- if .Values.serviceAccountIssuer }}
            - {name: TALLYMQ_JWT_ISSUER, value: {{ quote .Values.serviceAccountIssuer }}}
            - {name: TALLYMQ_JWT_AUDIENCE, value: {{ .Values.serviceAccountAudience | default "tallymq" | quote }}}
            - {name: TALLYMQ_JWT_KEYS_URL, value: "https://kubernetes.default.svc/openid/v1/jwks"}
            - {name: TALLYMQ_JWT_KEYS_CA, value: /etc/tallymq/issuer/ca.crt}
            - {name: TALLYMQ_JWT_KEYS_TOKEN, value: /etc/tallymq/issuer/token}
            {{- end }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/tallymq}
            - {name: config, mountPath: /etc/tallymq/config, readOnly: true}
            - {name: join, mountPath: /etc/tallymq/join, readOnly: true}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/tallymq/tls, readOnly: true}
            - {name: certificates, mountPath: /run/tallymq}
            {{- end }}
            {{- if .Values.serviceAccountIssuer }}
            - {name: issuer, mountPath: /etc/tallymq/issuer, readOnly: true}
            {{- end }}
            {{- if .Values.nodes.certificateSecretName }}
            - {name: server-certificate, mountPath: /etc/tallymq/server, readOnly: true}
            {{- end }}
            {{- with .Values.nodes.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ $name }}}
        - name: join
          secret: {secretName: {{ $name }}-join, optional: true, defaultMode: 0440}
        {{- if .Values.tls.enabled }}
        - name: tls
          secret:
            secretName: {{ include "tallymq.tlsSecret" . | quote }}
            defaultMode: 0440
            items:
              - {key: ca.pem, path: ca.pem}
              - {key: ca-key.pem, path: ca-key.pem}
        - name: certificates
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        {{- end }}
        {{- if .Values.serviceAccountIssuer }}
        - name: issuer
          projected:
            defaultMode: 0440
            sources:
              - serviceAccountToken: {path: token}
              - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
        {{- end }}
        {{- with .Values.nodes.certificateSecretName }}
        - name: server-certificate
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
        {{- with .Values.nodes.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  {{- include "tallymq.metadata" $workload | nindent 2 }}
spec:
  clusterIP: None
  # Nodes must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {{- include "tallymq.selector" $workload | nindent 4 }}
  # Without `web`, or the ServiceMonitor would scrape each node twice.
  ports:
    - {name: client, port: 7070}
    - {name: peer, port: 7071}
---
{{ include "tallymq.companions" $workload }}
