{{- $name := include "namestore.name" . }}
{{- /* Only voters that exist and stay count. `helm template` cannot look them up, and takes `nodes`. */}}
{{- $voters := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $present := dig "spec" "replicas" .Values.nodes $voters }}
{{- /* A recovery deletes the StatefulSet with its pods. The Service shows that looking up works. */}}
{{- if and (not $voters) (not .Values.postgres.secret) (lookup "v1" "Service" .Release.Namespace $name) }}
{{- $present = 0 }}
{{- range include "namestore.voters" . | fromJsonArray }}
{{- if lookup "v1" "Pod" $.Release.Namespace . }}
{{- $present = $.Values.nodes }}
{{- end }}
{{- end }}
{{- end }}
{{- $count := min $present .Values.nodes }}
{{- $recovering := include "namestore.recovering" . }}
{{- if or $recovering (and (gt $count 1) (not .Values.postgres.secret) (not .Values.closed)) }}
{{- $hook := dict "helm.sh/hook" ($recovering | empty | ternary "pre-upgrade" "pre-rollback") "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" "helm.sh/hook-output-log-policy" "hook-failed" }}
{{- if $recovering }}
# Refuses a later rollback to this revision, which would stop the other voters, and recover again.
{{- else }}
# Refuses an upgrade while a voter is down.
{{- end }}
apiVersion: batch/v1
kind: Job
{{ include "namestore.metadata" (dict "root" . "name" (print $name ($recovering | empty | ternary "-voters-ready" "-no-rollback")) "annotations" $hook) }}
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        {{- /* Another name, so that the services do not select this pod. */}}
        {{- merge (dict "app.kubernetes.io/name" "namestore-upgrade-check") .Values.podLabels (include "namestore.labels" . | fromYaml) | toYaml | nindent 8 }}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
      {{- if $value }}
      {{- dict $key $value | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      securityContext:
        {{- toYaml .Values.podSecurityContext | nindent 8 }}
      containers:
        - name: check
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command:
            - python
            - -c
            {{- if $recovering }}
            - {{ `raise SystemExit("The rollback is refused, because that revision would repeat a recovery. Helm accepts no upgrade until you roll back to another one, such as the deployed revision in helm history.")` | quote }}
            {{- else }}
            - {{ .Files.Get "files/check_voters.py" | quote }}
          args:
            {{- range slice (include "namestore.voters" . | fromJsonArray) 0 $count }}
            - {{ . }}.{{ include "namestore.domain" $ }}:7301
            {{- end }}
            {{- end }}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            {{- toYaml .Values.securityContext | nindent 12 }}
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 128Mi}
{{- end }}
