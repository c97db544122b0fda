{{/*
The template of a node's pod. Arguments:

  root        the context of the chart
  component   the value of the label app.kubernetes.io/component
  nodes       the ids of the nodes that use this template; each gets the certificates of all
  arguments   further options of namestore-server
  spread      whenUnsatisfiable for `spreadOver`
*/}}
{{- define "namestore.pod" -}}
{{- $values := .root.Values }}
{{- $postgres := $values.postgres.secret }}
{{- $selector := merge (dict "app.kubernetes.io/component" .component) (include "namestore.selector" .root | fromYaml) -}}
metadata:
  labels:
    {{- merge (dict) $selector $values.podLabels (include "namestore.labels" .root | fromYaml) | toYaml | nindent 4 }}
  annotations:
    {{- /* Restarts the nodes when settings change that they read only when they start. */}}
    {{- merge (dict "checksum/settings" (include "namestore.settings" .root | sha256sum)) $values.podAnnotations | toYaml | nindent 4 }}
spec:
  serviceAccountName: {{ include "namestore.serviceAccount" .root }}
  automountServiceAccountToken: false
  enableServiceLinks: false
  # At least drain_timeout_ms in cluster.toml.
  terminationGracePeriodSeconds: 60
  topologySpreadConstraints:
    {{- range list $values.spreadOver "kubernetes.io/hostname" | uniq }}
    - topologyKey: {{ . }}
      whenUnsatisfiable: {{ eq . $values.spreadOver | ternary $.spread "ScheduleAnyway" }}
      maxSkew: 1
      # Machines that the pod may not use do not count.
      nodeTaintsPolicy: Honor
      labelSelector:
        matchLabels:
          {{- toYaml $selector | nindent 10 }}
    {{- end }}
  {{- range $key, $value := pick $values "imagePullSecrets" "nodeSelector" "tolerations" "affinity" "priorityClassName" }}
  {{- if $value }}
  {{- dict $key $value | toYaml | nindent 2 }}
  {{- end }}
  {{- end }}
  securityContext:
    {{- toYaml $values.podSecurityContext | nindent 4 }}
  containers:
    - name: namestore
      image: "{{ $values.image.repository }}:{{ $values.image.tag | default .root.Chart.AppVersion }}"
      imagePullPolicy: {{ $values.image.pullPolicy }}
      args:
        - --config=/etc/namestore/$(NODE).toml
        - --node=$(NODE)
        - --log-format=json
        {{- if and $values.closed (ne .component "replica") }}
        - --closed
        {{- end }}
        {{- range .arguments }}
        - {{ quote . }}
        {{- end }}
      env:
        - name: NODE
          {{- if $postgres }}
          value: {{ first .nodes }}
          {{- else }}
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
          {{- end }}
        {{- if $values.tokenSecret }}
        - {name: NAMESTORE_ENDPOINTS, value: {{ $postgres | empty | ternary (include "namestore.endpoints" .root) "localhost:7101" | quote }}}
        - {name: NAMESTORE_CA, value: /etc/namestore/tls/$(NODE)/ca.crt}
        - {name: NAMESTORE_TOKEN_FILE, value: /etc/namestore/token}
        {{- end }}
        {{- with $values.environment }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        - {name: grpc, containerPort: 7101}
        - {name: {{ $postgres | empty | ternary "raft" "peer" }}, containerPort: 7201}
        - {name: http, containerPort: 7301}
      # A node opens no port while it restores or recovers. The other probes wait for this one.
      startupProbe:
        httpGet: {path: /livez, port: http, scheme: HTTPS}
        periodSeconds: 5
        timeoutSeconds: 5
        failureThreshold: {{ div (int $values.startupSeconds) 5 }}
      livenessProbe:
        httpGet: {path: /livez, port: http, scheme: HTTPS}
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 6
      readinessProbe:
        httpGet: {path: /readyz, port: http, scheme: HTTPS}
        {{- if and (eq .component "voter") (gt (len .nodes) 1) }}
        # A new pod has a new address, and DNS caches keep the old one for 30 s. The node serves once the
        # leader has found it, but an update or a drain may stop the next voter only when all have.
        initialDelaySeconds: 35
        {{- end }}
        periodSeconds: 5
        timeoutSeconds: 5
      # The last lines of the log name the remedy. `kubectl describe pod` then shows them.
      terminationMessagePolicy: FallbackToLogsOnError
      securityContext:
        {{- toYaml $values.securityContext | nindent 8 }}
      resources:
        {{- toYaml $values.resources | nindent 8 }}
      volumeMounts:
        {{- if not $postgres }}
        - {name: data, mountPath: /var/lib/namestore}
        {{- end }}
        - {name: configuration, mountPath: /etc/namestore, readOnly: true}
        - {name: temporary, mountPath: /tmp}
        {{- with $values.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumes:
    - name: temporary
      emptyDir: {}
    - name: configuration
      projected:
        # 0440: only the node's group can read the files.
        defaultMode: 288
        sources:
          - secret:
              name: {{ include "namestore.name" .root }}-configuration
          {{- with $postgres }}
          - secret:
              name: {{ . }}
          {{- end }}
          {{- range .nodes }}
          - secret:
              name: {{ . }}-tls
              items:
                - {key: ca.crt, path: tls/{{ . }}/ca.crt}
                - {key: tls.crt, path: tls/{{ . }}/tls.crt}
                - {key: tls.key, path: tls/{{ . }}/tls.key}
          {{- end }}
          {{- with $values.tokenSecret }}
          - secret:
              name: {{ . }}
              items:
                - {key: token, path: token}
          {{- end }}
    {{- with $values.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}

{{/* The fields that the StatefulSets of voters and replicas share. Arguments: as above. */}}
{{- define "namestore.statefulSet" -}}
serviceName: {{ include "namestore.name" .root }}-nodes
# The first start needs all voters. Updates still restart one pod at a time.
podManagementPolicy: Parallel
selector:
  matchLabels:
    {{- include "namestore.selector" .root | nindent 4 }}
    app.kubernetes.io/component: {{ .component }}
template:
  {{- include "namestore.pod" . | nindent 2 }}
volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      {{- with .root.Values.storage.className }}
      storageClassName: {{ . }}
      {{- end }}
      resources:
        requests:
          storage: {{ .root.Values.storage.size }}
{{- end }}
