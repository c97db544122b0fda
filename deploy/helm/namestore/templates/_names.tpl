{{/*
The name of the cluster, with which the names of all objects begin. It contains the chart's name or
alias, so it differs from the names of a parent chart. It has at most 44 characters, because
Kubernetes appends 11 to the name of the replicas' StatefulSet in a label.
*/}}
{{- define "namestore.name" -}}
{{- $name := eq .Release.Name .Chart.Name | ternary .Chart.Name (printf "%s-%s" .Release.Name .Chart.Name) }}
{{- if gt (len $name) 44 }}
{{- $name = printf "%s-%s" (trunc 35 $name) (sha256sum $name | trunc 8) }}
{{- end }}
{{- $name = .Values.fullnameOverride | default $name }}
{{- if not (regexMatch "^[a-z]([-a-z0-9]*[a-z0-9])?$" $name) }}
{{- fail (printf "%q cannot be the name of a service; set fullnameOverride to lower-case letters, digits and hyphens, with a letter first" $name) }}
{{- end }}
{{- $name }}
{{- end }}

{{/* The pods of the voters and of the replicas, as lists in JSON. A pod's name is its node's id. */}}
{{- define "namestore.voters" -}}
{{- $pods := list }}
{{- range until (int .Values.nodes) }}
{{- $pods = append $pods (printf "%s-%d" (include "namestore.name" $) .) }}
{{- end }}
{{- toJson $pods }}
{{- end }}

{{- define "namestore.replicas" -}}
{{- $pods := list }}
{{- range until (int .Values.replicas.count) }}
{{- $pods = append $pods (printf "%s-replica-%d" (include "namestore.name" $) .) }}
{{- end }}
{{- toJson $pods }}
{{- end }}

{{/* The ids of all nodes, as a list in JSON. On PostgreSQL, all pods share one. */}}
{{- define "namestore.nodes" -}}
{{- $voters := include "namestore.voters" . | fromJsonArray }}
{{- $all := concat $voters (include "namestore.replicas" . | fromJsonArray) }}
{{- .Values.postgres.secret | empty | ternary $all (slice $voters 0 1) | toJson }}
{{- end }}

{{/* What follows the name of a pod in its host name. */}}
{{- define "namestore.domain" -}}
{{ include "namestore.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The addresses of the voters for callers, separated by commas. */}}
{{- define "namestore.endpoints" -}}
{{- range $number, $pod := include "namestore.voters" . | fromJsonArray }}
{{- if $number }},{{ end }}{{ $pod }}.{{ include "namestore.domain" $ }}:7101
{{- end }}
{{- end }}

{{- define "namestore.serviceAccount" -}}
{{ .Values.serviceAccount.name | default (.Values.serviceAccount.create | ternary (include "namestore.name" .) "default") }}
{{- end }}

{{- define "namestore.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "namestore.labels" -}}
{{- $own := dict "app.kubernetes.io/version" .Chart.AppVersion "app.kubernetes.io/managed-by" .Release.Service }}
{{- merge (include "namestore.selector" . | fromYaml) $own .Values.commonLabels | toYaml }}
{{- end }}

{{/* The metadata of an object. Arguments: root, name, and optionally annotations. */}}
{{- define "namestore.metadata" -}}
metadata:
  name: {{ .name }}
  namespace: {{ .root.Release.Namespace | quote }}
  labels:
    {{- include "namestore.labels" .root | nindent 4 }}
  {{- with merge (dict) (.annotations | default dict) .root.Values.commonAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
