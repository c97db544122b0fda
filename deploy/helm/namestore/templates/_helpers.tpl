{{/* The name of a release is that of its objects; pods add "-" and a number. */}}
{{- define "namestore.name" -}}
{{- if gt (len .Release.Name) 40 }}{{ fail "the name of the release has more than 40 characters; choose a shorter one" }}{{ end }}
{{- .Release.Name }}
{{- end }}

{{- define "namestore.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "namestore.labels" -}}
{{ include "namestore.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* The number of configurations and certificates. On a database, all pods share one. */}}
{{- define "namestore.identities" -}}
{{- if .Values.database.secret }}1{{ else }}{{ .Values.nodes }}{{ end }}
{{- end }}

{{/* The part of cluster.toml that nodes read only when they start. */}}
{{- define "namestore.settings" -}}
[cluster]
name = {{ include "namestore.name" . | quote }}
{{- $name := include "namestore.name" . }}
{{- $domain := printf "%s-nodes.%s.svc.%s" $name .Release.Namespace .Values.clusterDomain }}
{{- if .Values.database.secret }}

[database]
url_file = "url"
schema = {{ .Values.database.schema | quote }}
connections_max = {{ .Values.database.connectionsMax }}
failover = {{ .Values.database.failover | quote }}

[[nodes]]
id = "{{ $name }}-0"
grpc = "0.0.0.0:7101"
http = "0.0.0.0:7301"
{{- else }}
{{- if not (has (int .Values.nodes) (list 1 3 5 7 9)) }}{{ fail "without a database, nodes must be 1, 3, 5, 7 or 9" }}{{ end }}
{{- range $number := until (int .Values.nodes) }}

[[nodes]]
id = "{{ $name }}-{{ $number }}"
grpc = "{{ $name }}-{{ $number }}.{{ $domain }}:7101"
raft = "{{ $name }}-{{ $number }}.{{ $domain }}:7201"
http = "{{ $name }}-{{ $number }}.{{ $domain }}:7301"
data_dir = "/var/lib/namestore/data"
{{- end }}
{{- end }}

{{ .Values.settings }}
{{- end }}
