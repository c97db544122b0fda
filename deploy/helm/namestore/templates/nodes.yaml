{{- $name := include "namestore.name" . }}
{{- $database := .Values.database.secret }}
apiVersion: apps/v1
kind: {{ if $database }}Deployment{{ else }}StatefulSet{{ end }}
metadata:
  name: {{ $name }}
  labels:
    {{- include "namestore.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.nodes }}
  {{- if not $database }}
  serviceName: {{ $name }}-nodes
  # The first start needs all nodes. Updates still restart one at a time.
  podManagementPolicy: Parallel
  {{- end }}
  selector:
    matchLabels:
      {{- include "namestore.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "namestore.labels" . | nindent 8 }}
      annotations:
        # Restarts the nodes when settings change that they read only when they start.
        checksum/settings: {{ include "namestore.settings" . | sha256sum }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # At least drain_timeout_ms in cluster.toml.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "namestore.selector" . | nindent 14 }}
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "namestore.selector" . | nindent 14 }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: namestore
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - --config=/etc/namestore/$(NODE).toml
            - --node=$(NODE)
            - --log-format=json
          env:
            - name: NODE
              {{- if $database }}
              value: {{ $name }}-0
              {{- else }}
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
              {{- end }}
            {{- with .Values.environment }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: grpc, containerPort: 7101}
            {{- if not $database }}
            - {name: raft, containerPort: 7201}
            {{- end }}
            - {name: http, containerPort: 7301}
          livenessProbe:
            httpGet: {path: /livez, port: http, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 5
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            {{- if not $database }}
            - {name: data, mountPath: /var/lib/namestore}
            {{- end }}
            - {name: configuration, mountPath: /etc/namestore, readOnly: true}
            - {name: temporary, mountPath: /tmp}
      volumes:
        - name: temporary
          emptyDir: {}
        - name: configuration
          projected:
            # Only the node's group can read the files.
            defaultMode: 0440
            sources:
              - secret:
                  name: {{ $name }}
              {{- with $database }}
              - secret:
                  name: {{ . }}
              {{- end }}
              {{- range $number := until (int (include "namestore.identities" .)) }}
              - secret:
                  name: {{ $name }}-{{ $number }}-tls
                  items:
                    - {key: ca.crt, path: tls/{{ $number }}/ca.crt}
                    - {key: tls.crt, path: tls/{{ $number }}/tls.crt}
                    - {key: tls.key, path: tls/{{ $number }}/tls.key}
              {{- end }}
  {{- if not $database }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
  {{- end }}
