{{- with .Values.tls.certManager }}
{{- if .enabled }}
{{- if not (and .issuerRef .dnsNames) }}{{ fail "tls.certManager needs issuerRef and dnsNames" }}{{ end }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ include "bulkhead.name" $ }}
  labels: {{- include "bulkhead.labels" $ | nindent 4 }}
spec:
  secretName: {{ include "bulkhead.tlsSecret" $ }}
  issuerRef: {{ toJson .issuerRef }}
  dnsNames: {{ toJson .dnsNames }}
{{- end }}
{{- end }}
