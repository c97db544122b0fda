{{- /*
Creates the tables, at installation only: after the loss of the database, new tables would be in the
way of its restore. It is a hook, so that no upgrade or rollback creates it again. The chart's other
objects do not exist yet, so its configuration is in an annotation.
*/}}
{{- if and .Values.postgres.secret .Values.postgres.init }}
{{- $name := include "namestore.name" . }}
apiVersion: batch/v1
kind: Job
{{ include "namestore.metadata" (dict "root" . "name" (print $name "-init") "annotations" (dict "helm.sh/hook" "pre-install" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded")) }}
spec:
  backoffLimit: 3
  template:
    metadata:
      labels:
        {{- merge (dict "app.kubernetes.io/component" "init") .Values.podLabels (include "namestore.labels" . | fromYaml) | toYaml | nindent 8 }}
      annotations:
        configuration: |
          [cluster]
          name = {{ quote $name }}

          {{- include "namestore.postgres" . | nindent 10 }}

          [[nodes]]
          id = "init"
          grpc = "127.0.0.1:7101"
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" "affinity" "priorityClassName" }}
      {{- if $value }}
      {{- dict $key $value | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      securityContext:
        {{- toYaml .Values.podSecurityContext | nindent 8 }}
      containers:
        - name: init
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [--config=/etc/namestore/init.toml, --node=init, --init]
          {{- with .Values.environment }}
          env:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            {{- toYaml .Values.securityContext | nindent 12 }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: configuration, mountPath: /etc/namestore, readOnly: true}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: configuration
          projected:
            # 0440: only the node's group can read the files.
            defaultMode: 288
            sources:
              - secret:
                  name: {{ .Values.postgres.secret }}
              - downwardAPI:
                  items:
                    - path: init.toml
                      fieldRef:
                        fieldPath: metadata.annotations['configuration']
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- end }}
