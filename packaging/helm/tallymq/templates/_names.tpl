{{/* The name of the StatefulSet, and the prefix of all other names. */}}
{{- define "tallymq.name" -}}
{{- $name := ternary .Release.Name (printf "%s-tallymq" .Release.Name) (contains "tallymq" .Release.Name) -}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,51}$" $name) -}}
{{- fail (printf "%s must begin with a letter and have at most 52 letters, digits or hyphens: rename the release" $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{- define "tallymq.cluster" -}}
{{ .Values.bootstrap.cluster | default (include "tallymq.name" .) }}
{{- end }}

{{- define "tallymq.tlsSecret" -}}
{{ .Values.tls.secretName | default (printf "%s-tls" (include "tallymq.name" .)) }}
{{- end }}

{{/* The DNS domain of the nodes' pods. */}}
{{- define "tallymq.domain" -}}
{{ include "tallymq.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The client addresses of the bootstrap members. */}}
{{- define "tallymq.addresses" -}}
{{- range until (int .Values.bootstrap.nodes) -}}
{{ if . }},{{ end }}{{ include "tallymq.name" $ }}-{{ . }}.{{ include "tallymq.domain" $ }}:7070
{{- end -}}
{{- end }}

{{/* The fields of a Secret volume whose ca.pem verifies the certificate that nodes show to clients. */}}
{{- define "tallymq.nodesAuthority" -}}
{{- with .Values.nodes.certificateSecretName -}}
secretName: {{ quote . }}
items: [{key: ca.crt, path: ca.pem}]
{{- else -}}
secretName: {{ include "tallymq.tlsSecret" . | quote }}
items: [{key: ca.pem, path: ca.pem}]
{{- end -}}
{{- end }}
