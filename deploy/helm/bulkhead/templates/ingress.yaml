{{- if .Values.ingress.enabled }}
{{- if not .Values.ingress.hosts }}{{ fail "ingress.hosts must list at least one host name" }}{{ end }}
{{- $isPlain := not (empty (include "bulkhead.plainHttp" .)) }}
{{- $defaults := $isPlain | ternary (dict) (dict "nginx.ingress.kubernetes.io/backend-protocol" "HTTPS") }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ include "bulkhead.name" . }}
  labels: {{- include "bulkhead.labels" . | nindent 4 }}
  {{- with merge (dict) .Values.ingress.annotations $defaults }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  {{- with .Values.ingress.className }}
  ingressClassName: {{ . }}
  {{- end }}
  {{- with .Values.ingress.tls }}
  tls: {{ toJson . }}
  {{- end }}
  rules:
    {{- range .Values.ingress.hosts }}
    - host: {{ quote . }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: {{ include "bulkhead.name" $ }}
                port:
                  name: {{ $isPlain | ternary "s3" "s3-tls" }}
    {{- end }}
{{- end }}
