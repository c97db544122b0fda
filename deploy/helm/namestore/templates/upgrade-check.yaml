{{- $name := include "namestore.name" . }}
{{- /* Only voters that exist and stay count. `helm template` cannot look them up, and takes `nodes`. */}}
{{- $present := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" .Values.nodes }}
{{- $count := min $present .Values.nodes }}
{{- if and (gt $count 1) (not .Values.postgres.secret) (not .Values.closed) (not (include "namestore.recovering" .)) }}
{{- $hook := dict "helm.sh/hook" "pre-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" "helm.sh/hook-output-log-policy" "hook-failed" }}
# Refuses an upgrade while a voter is down.
apiVersion: batch/v1
kind: Job
{{ include "namestore.metadata" (dict "root" . "name" (print $name "-voters-ready") "annotations" $hook) }}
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
            - {{ .Files.Get "files/check_voters.py" | quote }}
          args:
            {{- range slice (include "namestore.voters" . | fromJsonArray) 0 $count }}
            - {{ . }}.{{ include "namestore.domain" $ }}:7301
            {{- end }}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            {{- toYaml .Values.securityContext | nindent 12 }}
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 128Mi}
{{- end }}
