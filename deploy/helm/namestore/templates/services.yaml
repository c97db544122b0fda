{{- $name := include "namestore.name" . }}
# Any node that can answer.
apiVersion: v1
kind: Service
{{ include "namestore.metadata" (dict "root" . "name" $name "annotations" .Values.serviceAnnotations) }}
spec:
  selector:
    {{- include "namestore.selector" . | nindent 4 }}
  ports:
    - {name: grpc, port: 7101, targetPort: grpc}
    - {name: http, port: 7301, targetPort: http}
{{- if not .Values.postgres.secret }}
---
# Gives each node a name. Nodes need it before they are ready.
apiVersion: v1
kind: Service
{{ include "namestore.metadata" (dict "root" . "name" (print $name "-nodes")) }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "namestore.selector" . | nindent 4 }}
  ports:
    - {name: grpc, port: 7101, targetPort: grpc}
    - {name: raft, port: 7201, targetPort: raft}
    - {name: http, port: 7301, targetPort: http}
{{- end }}
