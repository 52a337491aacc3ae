{{- $check := .Values.upgradeCheck | default dict -}}
{{- if and (dig "enabled" true $check) (not .Values.maintenance) -}}
{{- $name := include "tallymq.name" . -}}
{{- $values := pick .Values.nodes "nodeSelector" "tolerations" "serviceAccountName" "priorityClassName" -}}
{{- $_ := set $values "affinity" (pick (.Values.nodes.affinity | default dict) "nodeAffinity") -}}
{{- $_ := set $values "podLabels" $check.podLabels -}}
{{- $_ := set $values "terminationGracePeriodSeconds" 1 -}}
{{- $_ := set $values "resources" (dict "requests" (dict "cpu" "50m" "memory" "256Mi")) -}}
{{- $workload := dict "root" . "component" "upgrade-check" "name" $name "values" $values -}}
# Stops an upgrade or a rollback that would restart or delete a node that the cluster needs.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-check
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    # A check that passes may have warned, so its log is shown and kept too.
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-failed,hook-succeeded
  {{- include "tallymq.metadata" $workload | nindent 2 }}
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels: {{- include "tallymq.podLabels" $workload | nindent 8 }}
      annotations: {{ toJson ($check.podAnnotations | default dict) }}
    spec:
      restartPolicy: Never
      {{- include "tallymq.pod" $workload | nindent 6 }}
      containers:
        - name: check
          {{- include "tallymq.container" $workload | nindent 10 }}
          command:
            - python3
            - -c
            - |
              {{- .Files.Get "files/check_upgrade.py" | trim | nindent 14 }}
          args:
            {{- range until (int .Values.nodes.replicas) }}
            - {{ ternary "https" "http" $.Values.tls.enabled }}://{{ $name }}-{{ . }}.{{ include "tallymq.domain" $ }}:7072
            {{- end }}
          {{- if .Values.tls.enabled }}
          env:
            - {name: TALLYMQ_TLS_CA, value: /etc/tallymq/tls/ca.pem}
          {{- end }}
          volumeMounts:
            - {name: check, mountPath: /etc/tallymq/check, readOnly: true}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/tallymq/tls, readOnly: true}
            {{- end }}
      volumes:
        - name: check
          secret: {secretName: {{ $name }}-check, optional: true, defaultMode: 0440}
        {{- if .Values.tls.enabled }}
        - name: tls
          secret:
            {{- include "tallymq.nodesAuthority" . | nindent 12 }}
            optional: true
            defaultMode: 0440
        {{- end }}
{{- end }}
