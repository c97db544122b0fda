{{- if not .Values.callers }}
{{- fail "no caller would have access: set `callers`, as values.yaml explains" }}
{{- end }}
{{- $replicas := include "namestore.replicas" . | fromJsonArray }}
# One file for each node: they differ in their certificates.
apiVersion: v1
kind: Secret
{{ include "namestore.metadata" (dict "root" . "name" (printf "%s-configuration" (include "namestore.name" .))) }}
data:
  {{- range include "namestore.nodes" . | fromJsonArray }}
  {{ . }}.toml: {{ include "namestore.file" (dict "root" $ "pod" . "isReplica" (has . $replicas)) | b64enc }}
  {{- end }}
