{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "bulkhead.name" . }}
  labels: {{- include "bulkhead.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "bulkhead.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "bulkhead.labels" . | nindent 14 }}
    - ports:
        {{- if include "bulkhead.plainHttp" . }}
        - port: s3
        {{- end }}
        - port: s3-tls
        - port: console
        - port: metrics
      {{- with .Values.networkPolicy.from }}
      from: {{ toJson . }}
      {{- end }}
{{- end }}
