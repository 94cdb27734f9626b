{{/* The prefix of all names. It leaves room for the suffixes of pods and their revisions. */}}
{{- define "bulkhead.name" -}}
{{- $name := contains "bulkhead" .Release.Name | ternary .Release.Name (printf "%s-bulkhead" .Release.Name) -}}
{{- if gt (len $name) 40 }}{{ fail "the release's name is too long; use at most 31 characters" }}{{ end -}}
{{- $name -}}
{{- end }}

{{- define "bulkhead.labels" -}}
app.kubernetes.io/name: bulkhead
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{/* Selects the pods that store data. */}}
{{- define "bulkhead.selector" -}}
bulkhead/release: {{ include "bulkhead.name" . }}
{{- end }}

{{/* The annotations of a resource that must outlive the release. */}}
{{- define "bulkhead.keep" -}}
helm.sh/resource-policy: keep
argocd.argoproj.io/sync-options: Prune=false,Delete=false
{{- end }}

{{/* The names of a fleet's hosts, as a JSON array. */}}
{{- define "bulkhead.hosts" -}}
{{- $hosts := list -}}
{{- range $az := list "a" "b" "c" -}}
{{- range $ordinal := until (int $.Values.fleet.replicasPerAz) -}}
{{- $hosts = append $hosts (printf "%s-%d" $az $ordinal) -}}
{{- end -}}
{{- end -}}
{{- toJson $hosts -}}
{{- end }}

{{- define "bulkhead.tlsSecret" -}}
{{- if .Values.tls.secretName -}}
{{ .Values.tls.secretName }}
{{- else if .Values.tls.certManager.enabled -}}
{{ include "bulkhead.name" . }}-tls
{{- end -}}
{{- end }}

{{/* Not empty if clients may use plain HTTP. */}}
{{- define "bulkhead.plainHttp" -}}
{{- if or .Values.tls.plainHttp (not (include "bulkhead.tlsSecret" .)) }}true{{ end -}}
{{- end }}

{{/* The fields that all containers share. */}}
{{- define "bulkhead.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{/* The fields that all pods share. */}}
{{- define "bulkhead.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: {{ int .Values.userId }}
  runAsGroup: {{ int .Values.userId }}
  fsGroup: {{ int .Values.userId }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
{{- range . }}
  - name: {{ . }}
{{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* A container that runs `bulkhead kubernetes COMMAND`. The argument is a list of the chart's context and COMMAND. */}}
{{- define "bulkhead.helperContainer" -}}
{{- $ := first . -}}
{{- $command := last . -}}
name: {{ $command }}
{{ include "bulkhead.container" $ }}
command: [bulkhead, kubernetes, {{ $command }}, --release, {{ include "bulkhead.name" $ }}, --pod, "$(POD_NAME)"]
env:
  - name: BULKHEAD_DATA
    value: /var/lib/bulkhead/{{ eq $.Values.mode "fleet" | ternary "host" "server" }}
  - name: POD_NAME
    valueFrom:
      fieldRef:
        fieldPath: metadata.name
volumeMounts:
  - { name: data, mountPath: /var/lib/bulkhead }
  - { name: tmp, mountPath: /tmp }
  - { name: api-access, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true }
  - { name: values, mountPath: /release/values, readOnly: true }
  {{- range $index, $secret := $.Values.secrets }}
  - { name: secret-{{ $index }}, mountPath: /release/secrets/{{ $secret }}, readOnly: true }
  {{- end }}
  {{- if include "bulkhead.tlsSecret" $ }}
  - { name: tls, mountPath: /release/tls, readOnly: true }
  {{- end }}
{{- end }}
