{{- if and .Values.replicas.count (not .Values.postgres.secret) (not (include "namestore.recovering" .)) }}
{{- if not .Values.tokenSecret }}
{{- fail "replicas need a token to join: set tokenSecret, as values.yaml explains" }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
{{ include "namestore.metadata" (dict "root" . "name" (printf "%s-replica" (include "namestore.name" .))) }}
spec:
  replicas: {{ .Values.replicas.count }}
  # A replica can always refill its volume, and an old one may belong to an earlier cluster.
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Delete
    whenScaled: Delete
  {{- $pods := include "namestore.replicas" . | fromJsonArray }}
  {{- include "namestore.statefulSet" (dict "root" . "component" "replica" "nodes" $pods "arguments" (list "--join") "spread" "ScheduleAnyway") | nindent 2 }}
{{- end }}
