{{- $name := include "bulkhead.name" . }}
{{- $isFleet := eq .Values.mode "fleet" }}
{{- $otherClaim := printf "data-%s-%s-0" $name ($isFleet | ternary "server" "a") }}
{{- if lookup "v1" "PersistentVolumeClaim" .Release.Namespace $otherClaim }}
{{- fail (printf "mode is %s, but the release has the volume %s of the other mode; the mode cannot be changed" .Values.mode $otherClaim) }}
{{- end }}
{{- range $index, $az := $isFleet | ternary (list "a" "b" "c") (list "server") }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-{{ $az }}
  labels: {{- include "bulkhead.labels" $ | nindent 4 }}
spec:
  serviceName: {{ $name }}
  {{- if $isFleet }}
  replicas: {{ int $.Values.fleet.replicasPerAz }}
  podManagementPolicy: Parallel
  # The controller replaces outdated pods. With RollingUpdate, all three AZs would restart at once.
  updateStrategy:
    type: OnDelete
  {{- else }}
  replicas: 1
  {{- end }}
  selector:
    matchLabels:
      {{- include "bulkhead.selector" $ | nindent 6 }}
      bulkhead/az: {{ $az }}
  template:
    metadata:
      labels:
        {{- include "bulkhead.labels" $ | nindent 8 }}
        {{- include "bulkhead.selector" $ | nindent 8 }}
        bulkhead/az: {{ $az }}
      annotations: {{ merge (dict "kubectl.kubernetes.io/default-container" "bulkhead") $.Values.podAnnotations | toJson }}
    spec:
      {{- include "bulkhead.pod" $ | nindent 6 }}
      serviceAccountName: {{ $name }}
      terminationGracePeriodSeconds: 60
      {{- with $.Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- if $isFleet }}
      affinity:
        {{- if $.Values.fleet.zones }}
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - { key: {{ $.Values.fleet.zoneLabel | quote }}, operator: In, values: [{{ index $.Values.fleet.zones $index | quote }}] }
        {{- else }}
        # These are preferences, because a cluster may have fewer than three zones, and a volume may be bound to one.
        podAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 50
              podAffinityTerm:
                topologyKey: {{ $.Values.fleet.zoneLabel | quote }}
                labelSelector:
                  matchLabels:
                    {{- include "bulkhead.selector" $ | nindent 20 }}
                    bulkhead/az: {{ $az }}
        {{- end }}
        podAntiAffinity:
          {{- if not $.Values.fleet.zones }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: {{ $.Values.fleet.zoneLabel | quote }}
                labelSelector:
                  matchLabels: {{- include "bulkhead.selector" $ | nindent 20 }}
                  matchExpressions:
                    - { key: bulkhead/az, operator: NotIn, values: [{{ $az }}] }
          {{- end }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "bulkhead.selector" $ | nindent 18 }}
                matchExpressions:
                  - { key: bulkhead/az, operator: NotIn, values: [{{ $az }}] }
      {{- end }}
      initContainers:
        - {{- include "bulkhead.helperContainer" (list $ "join") | nindent 10 }}
          # This container reports the pod's memory and cores to the fleet.
          resources: {{ toJson $.Values.resources }}
      containers:
        - name: bulkhead
          {{- include "bulkhead.container" $ | nindent 10 }}
          resources: {{ toJson $.Values.resources }}
          ports:
            - { name: s3, containerPort: 9000 }
            - { name: s3-tls, containerPort: 9443 }
            - { name: console, containerPort: 9009 }
            - { name: metrics, containerPort: 9090 }
          volumeMounts:
            - { name: data, mountPath: /var/lib/bulkhead }
            - { name: tmp, mountPath: /tmp }
          lifecycle:
            # Keeps serving until the Service has stopped sending new connections.
            preStop:
              exec:
                command: [sleep, "5"]
          {{- if $isFleet }}
          command: [bulkhead-host, --container, --ready-file, /tmp/ready, --metrics-address, "0.0.0.0:9090"]
          env:
            - { name: BULKHEAD_DATA, value: /var/lib/bulkhead/host }
            - { name: BULKHEAD_ADDRESS_IS_FORWARDED, value: "true" }
          # There is no liveness probe, because the agent restarts its processes itself.
          readinessProbe:
            exec:
              command: [sh, -c, 'test -e /tmp/ready && test ! -e "$BULKHEAD_DATA/joining"']
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 1
          {{- else }}
          command: [bulkhead, server, /var/lib/bulkhead/server, --address, ":9000", --console-address, ":9009", --metrics-address, ":9090"]
          env:
            - { name: BULKHEAD_DATA, value: /var/lib/bulkhead/server }
          {{- with $.Values.standalone.rootSecret }}
          envFrom:
            - secretRef:
                name: {{ . }}
          {{- end }}
          # The server opens its port only after it has recovered its data. The probes follow a redirect to HTTPS.
          startupProbe:
            httpGet: { path: /minio/health/live, port: s3 }
            periodSeconds: 2
            failureThreshold: 1800
          livenessProbe:
            httpGet: { path: /minio/health/live, port: s3 }
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /minio/health/ready, port: s3 }
            periodSeconds: 2
            timeoutSeconds: 5
          {{- end }}
        - {{- include "bulkhead.helperContainer" (list $ "controller") | nindent 10 }}
          resources: {{ toJson $.Values.controllerResources }}
      volumes:
        - name: tmp
          emptyDir: {}
        - name: values
          configMap:
            name: {{ $name }}
        # The servers get no access to the Kubernetes API.
        - name: api-access
          projected:
            sources:
              - serviceAccountToken: { path: token }
              - configMap:
                  name: kube-root-ca.crt
                  items: [{ key: ca.crt, path: ca.crt }]
              - downwardAPI:
                  items: [{ path: namespace, fieldRef: { fieldPath: metadata.namespace } }]
        {{- range $index, $secret := $.Values.secrets }}
        - name: secret-{{ $index }}
          secret:
            secretName: {{ $secret }}
        {{- end }}
        {{- with include "bulkhead.tlsSecret" $ }}
        - name: tls
          secret:
            secretName: {{ . }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- if kindIs "string" $.Values.persistence.storageClass }}
        storageClassName: {{ $.Values.persistence.storageClass | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ $.Values.persistence.size }}
{{- end }}
