{{- if not .Values.callers }}
{{- fail "no caller would have access: set `callers`, as values.yaml explains" }}
{{- end }}
{{- $name := include "namestore.name" . }}
# One file for each node: they differ in their certificates.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels:
    {{- include "namestore.labels" . | nindent 4 }}
stringData:
  {{- range $number := until (int (include "namestore.identities" .)) }}
  {{ $name }}-{{ $number }}.toml: |
    {{- include "namestore.settings" $ | nindent 4 }}
    {{- if not $.Values.database.secret }}

    [tls]
    certificate = "tls/{{ $number }}/tls.crt"
    key = "tls/{{ $number }}/tls.key"
    authority = "tls/{{ $number }}/ca.crt"
    {{- end }}

    [callers]
    certificate = "tls/{{ $number }}/tls.crt"
    key = "tls/{{ $number }}/tls.key"
    {{- $.Values.callers | nindent 4 }}
  {{- end }}
