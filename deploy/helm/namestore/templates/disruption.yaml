# Kubernetes may evict one node at a time. Replicas do not count.
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "namestore.metadata" (dict "root" . "name" (include "namestore.name" .)) }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "namestore.selector" . | nindent 6 }}
      app.kubernetes.io/component: {{ .Values.postgres.secret | empty | ternary "voter" "stateless" }}
