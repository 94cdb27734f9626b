{{- $name := include "bulkhead.name" . }}
{{- range $suffix := list "state" "keys" }}
---
# The pods fill this Secret. The chart sets no entry, so an upgrade never changes one, even if it is only rendered.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-{{ $suffix }}
  labels: {{- include "bulkhead.labels" $ | nindent 4 }}
  annotations: {{- include "bulkhead.keep" $ | nindent 4 }}
{{- end }}
{{- if eq .Values.mode "fleet" }}
---
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata:
  name: {{ $name }}
  labels: {{- include "bulkhead.labels" . | nindent 4 }}
{{- end }}
