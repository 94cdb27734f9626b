{{- $name := include "bulkhead.name" . }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "bulkhead.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "bulkhead.selector" . | nindent 4 }}
  ports:
    {{- if include "bulkhead.plainHttp" . }}
    - { name: s3, port: 9000, targetPort: s3 }
    {{- end }}
    {{- if include "bulkhead.tlsSecret" . }}
    - { name: s3-tls, port: 9443, targetPort: s3-tls, appProtocol: https }
    {{- end }}
    - { name: console, port: 9009, targetPort: console }
{{- if eq .Values.mode "fleet" }}
{{- range $host := include "bulkhead.hosts" . | fromJsonArray }}
---
# The permanent address of a host, which is in its certificates and in the membership of its Raft groups.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ $host }}
  labels: {{- include "bulkhead.labels" $ | nindent 4 }}
  annotations: {{- include "bulkhead.keep" $ | nindent 4 }}
spec:
  {{- with get $.Values.fleet.clusterIPs $host }}
  clusterIP: {{ . | quote }}
  {{- end }}
  # A pod becomes ready only after it has talked to its peers.
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ $name }}-{{ $host }}
  ports:
    {{- range $port := untilStep 9000 9090 1 }}
    - { name: tcp-{{ $port }}, port: {{ $port }} }
    {{- end }}
{{- end }}
{{- end }}
