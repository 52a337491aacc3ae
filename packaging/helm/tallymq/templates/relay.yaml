{{- if .Values.relay.replicas }}
{{- $name := printf "%s-relay" (include "tallymq.name" .) }}
{{- $workload := dict "root" . "component" "relay" "name" $name "values" .Values.relay }}
{{- include "tallymq.connector" (set (set $workload "command" "relay") "path" "relay") }}
{{- end }}
