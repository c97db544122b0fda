{{- if .Values.postgres.secret }}
{{- if or .Values.replicas.count (include "namestore.recovering" .) }}
{{- fail "`replicas` and `recovery` need Raft; with PostgreSQL, raise `nodes`, and restore the database" }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
{{ include "namestore.metadata" (dict "root" . "name" (include "namestore.name" .)) }}
spec:
  replicas: {{ .Values.nodes }}
  selector:
    matchLabels:
      {{- include "namestore.selector" . | nindent 6 }}
      app.kubernetes.io/component: stateless
  template:
    {{- $nodes := include "namestore.nodes" . | fromJsonArray }}
    {{- include "namestore.pod" (dict "root" . "component" "stateless" "nodes" $nodes "spread" "ScheduleAnyway") | nindent 4 }}
{{- end }}
