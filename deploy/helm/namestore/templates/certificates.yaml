{{- if .Values.certManager }}
{{- $name := include "namestore.name" . }}
# The cluster has its own authority, because nodes trust every certificate that it issues for a node's name.
apiVersion: cert-manager.io/v1
kind: Issuer
{{ include "namestore.metadata" (dict "root" . "name" (print $name "-root")) }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
{{ include "namestore.metadata" (dict "root" . "name" (print $name "-authority")) }}
spec:
  secretName: {{ $name }}-authority
  isCA: true
  commonName: {{ $name }} authority
  duration: 87600h
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Never
  issuerRef:
    kind: Issuer
    name: {{ $name }}-root
---
apiVersion: cert-manager.io/v1
kind: Issuer
{{ include "namestore.metadata" (dict "root" . "name" $name) }}
spec:
  ca:
    secretName: {{ $name }}-authority
{{- range $pod := include "namestore.nodes" . | fromJsonArray }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
{{ include "namestore.metadata" (dict "root" $ "name" $pod) }}
spec:
  secretName: {{ $pod }}-tls
  duration: 2160h
  # Nodes warn of certificates that expire within 30 days.
  renewBefore: 1080h
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  usages:
    - digital signature
    - server auth
    - client auth
  uris:
    - namestore://{{ $name }}/{{ $pod }}
  dnsNames:
    - {{ $pod }}.{{ $name }}-nodes
    - {{ $pod }}.{{ $name }}-nodes.{{ $.Release.Namespace }}
    - {{ $pod }}.{{ $name }}-nodes.{{ $.Release.Namespace }}.svc
    - {{ $pod }}.{{ $name }}-nodes.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}
    - {{ $name }}
    - {{ $name }}.{{ $.Release.Namespace }}
    - {{ $name }}.{{ $.Release.Namespace }}.svc
    - {{ $name }}.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}
    - localhost
  issuerRef:
    kind: Issuer
    name: {{ $name }}
{{- end }}
{{- end }}
