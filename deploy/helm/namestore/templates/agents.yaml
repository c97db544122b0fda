{{- $cluster := include "namestore.name" . }}
{{- $endpoints := .Values.postgres.secret | empty | ternary (include "namestore.endpoints" .) (print $cluster ":7101") }}
{{- range $database, $agent := .Values.agents }}
{{- $name := printf "%s-agent-%s" $cluster $database }}
{{- /* Another name than that of the nodes, whose services must not select these pods. */}}
{{- $selector := merge (dict "app.kubernetes.io/name" (print $.Chart.Name "-agent") "app.kubernetes.io/component" (print "agent-" $database)) (include "namestore.selector" $ | fromYaml) }}
---
apiVersion: v1
kind: Service
{{ include "namestore.metadata" (dict "root" $ "name" $name "annotations" $agent.serviceAnnotations) }}
spec:
  type: {{ $agent.serviceType | default "ClusterIP" }}
  selector:
    {{- toYaml $selector | nindent 4 }}
  ports:
    - {name: agent, port: 7400, targetPort: agent}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "namestore.metadata" (dict "root" $ "name" $name) }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- toYaml $selector | nindent 6 }}
---
apiVersion: apps/v1
kind: Deployment
{{ include "namestore.metadata" (dict "root" $ "name" $name) }}
spec:
  replicas: {{ $agent.replicas | default 2 }}
  selector:
    matchLabels:
      {{- toYaml $selector | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (dict) $selector $.Values.podLabels (include "namestore.labels" $ | fromYaml) | toYaml | nindent 8 }}
      {{- with $.Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          maxSkew: 1
          labelSelector:
            matchLabels:
              {{- toYaml $selector | nindent 14 }}
      {{- range $key, $value := pick $.Values "imagePullSecrets" "nodeSelector" "tolerations" "affinity" "priorityClassName" }}
      {{- if $value }}
      {{- dict $key $value | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      securityContext:
        {{- toYaml $.Values.podSecurityContext | nindent 8 }}
      containers:
        - name: agent
          image: "{{ $.Values.image.repository }}:{{ $.Values.image.tag | default $.Chart.AppVersion }}"
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          command: [namestore-cli, agent]
          args:
            - $(DATABASE_URL)
            - --listen=0.0.0.0:7400
            - --http=0.0.0.0:7401
            {{- if $agent.tls }}
            - --listen-cert=/etc/namestore/agent.pem
            {{- end }}
          env:
            - name: DATABASE_URL
              valueFrom:
                secretKeyRef: {name: {{ quote $agent.secret }}, key: url}
            - name: PGPASSWORD
              valueFrom:
                secretKeyRef: {name: {{ quote $agent.secret }}, key: password, optional: true}
            - {name: NAMESTORE_ENDPOINTS, value: {{ quote $endpoints }}}
            - {name: NAMESTORE_CA, value: /etc/namestore/registry/ca.crt}
            - {name: NAMESTORE_TOKEN_FILE, value: /etc/namestore/token}
            {{- if $agent.allowInsecureNetwork }}
            - {name: NAMESTORE_ALLOW_INSECURE_NETWORK, value: "true"}
            {{- end }}
          ports:
            - {name: agent, containerPort: 7400}
            - {name: http, containerPort: 7401}
          livenessProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
          # The service needs a moment to stop sending calls here.
          lifecycle:
            preStop:
              exec:
                command: [sleep, "5"]
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            {{- toYaml $.Values.securityContext | nindent 12 }}
          resources:
            {{- $agent.resources | default (dict "requests" (dict "cpu" "100m" "memory" "256Mi")) | toYaml | nindent 12 }}
          volumeMounts:
            - {name: configuration, mountPath: /etc/namestore, readOnly: true}
            - {name: temporary, mountPath: /tmp}
      volumes:
        - name: temporary
          emptyDir: {}
        - name: configuration
          projected:
            # 0440: only the agent's group can read the files.
            defaultMode: 288
            sources:
              - secret:
                  name: {{ quote $agent.secret }}
              - secret:
                  name: {{ include "namestore.nodes" $ | fromJsonArray | first }}-tls
                  items:
                    - {key: ca.crt, path: registry/ca.crt}
{{- end }}
