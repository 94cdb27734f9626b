{{- if eq .Values.mode "fleet" }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "bulkhead.name" . }}
  labels: {{- include "bulkhead.labels" . | nindent 4 }}
spec:
  # maxUnavailable would not count a StatefulSet whose only pod is being recreated.
  minAvailable: {{ sub (mul 3 (int .Values.fleet.replicasPerAz)) 1 }}
  # A pod that is not ready has used up the budget already. The controller evicts pods after it has drained them.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "bulkhead.selector" . | nindent 6 }}
{{- end }}
