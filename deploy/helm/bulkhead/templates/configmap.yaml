{{- $fleet := .Values.fleet }}
{{- $init := dict "region" $fleet.region "size" $fleet.cellSize }}
{{- if $fleet.blueprint }}
{{- if ne $fleet.cellSize "all" }}{{ fail "fleet.blueprint sets its own size; remove fleet.cellSize" }}{{ end }}
{{- $init = dict "region" $fleet.region "blueprint" "/release/values/blueprint.toml" }}
{{- end }}
{{- $rollout := dict "bake_seconds" (int $fleet.rollout.bakeSeconds) "requests" (int $fleet.rollout.requests) "trial_cell" $fleet.rollout.trialCell }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "bulkhead.name" . }}
  labels: {{- include "bulkhead.labels" . | nindent 4 }}
data:
  settings.json: {{ dict "init" $init "accept_measured_rates" $fleet.acceptMeasuredRates "stamp_cells" $fleet.stampCells "rollout" $rollout | toJson | quote }}
  {{- with $fleet.blueprint }}
  blueprint.toml: {{ toJson . }}
  {{- end }}
  fleet.toml: {{ include "bulkhead.fleetFile" . | toJson }}

{{- define "bulkhead.fleetFile" -}}
{{ .Values.fleetFile }}
{{- if include "bulkhead.tlsSecret" . }}

[tls]
certificate = { file = "/release/tls/tls.crt" }
key = { file = "/release/tls/tls.key" }
port = 9443
redirect = {{ not (include "bulkhead.plainHttp" .) }}
{{- end }}
{{- if .Values.test.enabled }}

[accounts.helm-test]
email = "helm-test@bulkhead.invalid"
quota = { bytes = "16MiB", objects = 100, buckets = 1 }

[accounts.helm-test.buckets.bulkhead-helm-test]
{{- end }}
{{ end }}
