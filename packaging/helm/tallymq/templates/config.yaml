{{- $name := include "tallymq.name" . -}}
{{- $domain := include "tallymq.domain" . -}}
{{- $ordinals := until (int .Values.bootstrap.nodes) -}}
{{- $zones := .Values.bootstrap.zones -}}
{{- if and $zones (ne (len ($zones | default list)) (len $ordinals)) -}}
{{- fail "bootstrap.zones needs one zone for each of bootstrap.nodes; later pods get theirs from `tallymq node add --zone`" -}}
{{- end -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  {{- include "tallymq.metadata" (dict "root" . "component" "node") | nindent 2 }}
data:
  start-node.sh: |
    {{- .Files.Get "files/start-node.sh" | trim | nindent 4 }}
  # The settings of the bootstrap members that a joining node gets from the cluster instead.
  {{- range $ordinals }}
  {{ $name }}-{{ . }}.toml: |
    cluster = "{{ include "tallymq.cluster" $ }}"
    shards = {{ $.Values.bootstrap.shards }}
    replication_factor = {{ $.Values.bootstrap.replicationFactor }}
    {{- range $ordinals }}

    [[members]]
    node = "{{ $name }}-{{ . }}"
    peer = "{{ $name }}-{{ . }}.{{ $domain }}:7071"
    client = "{{ $name }}-{{ . }}.{{ $domain }}:7070"
    {{- if $zones }}
    zone = {{ index $zones . | quote }}
    {{- end }}
    {{- end }}
  {{- end }}
