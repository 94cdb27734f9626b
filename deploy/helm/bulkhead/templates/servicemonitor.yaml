{{- if .Values.serviceMonitor.enabled }}
{{- $name := include "bulkhead.name" . }}
# The metrics need no authentication, so they have a Service that is never exposed.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-metrics
  labels:
    {{- include "bulkhead.labels" . | nindent 4 }}
    bulkhead/metrics: {{ $name }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "bulkhead.selector" . | nindent 4 }}
  ports:
    - { name: metrics, port: 9090, targetPort: metrics }
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels: {{ merge (include "bulkhead.labels" . | fromYaml) .Values.serviceMonitor.labels | toJson }}
spec:
  selector:
    matchLabels:
      bulkhead/metrics: {{ $name }}
  endpoints:
    - port: metrics
      honorLabels: true
{{- end }}
