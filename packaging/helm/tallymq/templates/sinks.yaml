{{- range $key, $given := .Values.sinks }}
{{- $values := mergeOverwrite (deepCopy $.Values.sinkDefaults) $given }}
{{- if not $values.args }}
{{- fail (printf "set sinks.%s.args to the topic, --group, and --sql or --into" $key) }}
{{- end }}
{{- $name := printf "%s-sink-%s" (include "tallymq.name" $) $key }}
{{- $workload := dict "root" $ "component" (print "sink-" $key) "name" $name "values" $values }}
---
{{ include "tallymq.connector" (set (set $workload "command" "sink") "path" (print "sinks." $key)) }}
{{- end }}
