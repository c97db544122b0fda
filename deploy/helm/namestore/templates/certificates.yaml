{{- if .Values.certManager }}
{{- $name := include "namestore.name" . }}
# The cluster has its own authority, because nodes trust every certificate that it issues for a node's name.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-root
  labels:
    {{- include "namestore.labels" . | nindent 4 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-authority
  labels:
    {{- include "namestore.labels" . | nindent 4 }}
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
metadata:
  name: {{ $name }}
  labels:
    {{- include "namestore.labels" . | nindent 4 }}
spec:
  ca:
    secretName: {{ $name }}-authority
{{- range $number := until (int (include "namestore.identities" .)) }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-{{ $number }}
  labels:
    {{- include "namestore.labels" $ | nindent 4 }}
spec:
  secretName: {{ $name }}-{{ $number }}-tls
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
    - namestore://{{ $name }}/{{ $name }}-{{ $number }}
  dnsNames:
    - {{ $name }}-{{ $number }}.{{ $name }}-nodes
    - {{ $name }}-{{ $number }}.{{ $name }}-nodes.{{ $.Release.Namespace }}
    - {{ $name }}-{{ $number }}.{{ $name }}-nodes.{{ $.Release.Namespace }}.svc
    - {{ $name }}-{{ $number }}.{{ $name }}-nodes.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}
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
