{{/*
The part of cluster.toml that all nodes share, and read only when they start. It lists no replicas,
so that their number can change without a restart of the voters.
*/}}
{{- define "namestore.settings" -}}
[cluster]
name = {{ include "namestore.name" . | quote }}
{{- if .Values.postgres.secret }}

{{ include "namestore.postgres" . }}

[[nodes]]
id = "{{ include "namestore.name" . }}-0"
grpc = "0.0.0.0:7101"
peer = "0.0.0.0:7201"
http = "0.0.0.0:7301"
{{- else }}
# For kubectl port-forward.
listen_on_loopback = true
{{- range include "namestore.voters" . | fromJsonArray }}

{{ include "namestore.node" (dict "root" $ "pod" .) }}
{{- end }}
{{- end }}

{{ include "namestore.ownSettings" . }}
{{- end }}

{{/* The section [postgres]. */}}
{{- define "namestore.postgres" -}}
[postgres]
url_file = "url"
schema = {{ .Values.postgres.schema | quote }}
connections_max = {{ .Values.postgres.connectionsMax }}
failover = {{ .Values.postgres.failover | quote }}
durable_storage = {{ .Values.postgres.durableStorage }}
{{- end }}

{{/* A section [[nodes]]. Arguments: root, pod. */}}
{{- define "namestore.node" -}}
{{- $host := printf "%s.%s" .pod (include "namestore.domain" .root) -}}
[[nodes]]
id = "{{ .pod }}"
grpc = "{{ $host }}:7101"
raft = "{{ $host }}:7201"
http = "{{ $host }}:7301"
data_dir = "/var/lib/namestore/data"
{{- end }}

{{/* The value `settings`, with the node's memory limit if the container has one. */}}
{{- define "namestore.ownSettings" -}}
{{- $settings := .Values.settings }}
{{- if (.Values.resources.limits).memory }}
{{- if regexMatch `(?m)^[^#\n]*memory_bytes_max` $settings }}
{{- fail "remove memory_bytes_max from `settings`: the chart computes it from resources.limits.memory and expectedNames" }}
{{- end }}
{{- $heading := `(?m)^[ \t]*\[[ \t]*limits[ \t]*\].*$` }}
{{- if not (regexMatch $heading $settings) }}
{{- $settings = printf "%s\n[limits]" $settings }}
{{- end }}
{{- $settings = printf "[limits]\nmemory_bytes_max = %s" (include "namestore.memoryBytesMax" .) | regexReplaceAll $heading $settings }}
{{- end }}
{{- trim $settings }}
{{- end }}

{{/*
A node adds 16 bytes per name to memory_bytes_max. The sum must be at most half of the container's
limit, because the process can briefly exceed it: see docs/security.md.
*/}}
{{- define "namestore.memoryBytesMax" -}}
{{- $limit := toString .Values.resources.limits.memory }}
{{- $units := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- $unit := regexFind "[A-Za-z]*$" $limit }}
{{- if not (hasKey $units $unit) }}
{{- fail (printf "resources.limits.memory is %s; write it like 2Gi or 1500Mi" $limit) }}
{{- end }}
{{- $half := div (mulf (trimSuffix $unit $limit) (get $units $unit) | int64) 2 }}
{{- $forNames := mul 16 (int64 .Values.expectedNames) }}
{{- $least := add $forNames (mul 256 1048576) }}
{{- if lt $half $least }}
{{- fail (printf "resources.limits.memory must be at least %dMi for %d names; raise it, or lower expectedNames" (div (add (mul 2 $least) 1048575) 1048576) (int64 .Values.expectedNames)) }}
{{- end }}
{{- sub $half $forNames }}
{{- end }}

{{/* The whole cluster.toml of a pod. Arguments: root, pod, isReplica. */}}
{{- define "namestore.file" -}}
{{ include "namestore.settings" .root }}
{{- if .isReplica }}

{{ include "namestore.node" . }}
replica = true
{{- end }}
{{- if not .root.Values.postgres.secret }}

[tls]
certificate = "tls/{{ .pod }}/tls.crt"
key = "tls/{{ .pod }}/tls.key"
authority = "tls/{{ .pod }}/ca.crt"
{{- end }}

[callers]
certificate = "tls/{{ .pod }}/tls.crt"
key = "tls/{{ .pod }}/tls.key"
{{ .root.Values.callers }}
{{- end }}
