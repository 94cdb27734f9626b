{{- if .Values.test.enabled }}
{{- $name := include "bulkhead.name" . }}
{{- /* The certificate need not cover the Service's name, and the test sends no secret. */}}
{{- $endpoint := printf (empty (include "bulkhead.tlsSecret" .) | ternary "http://%s:9000" "--insecure https://%s:9443") $name }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-test
  labels: {{- include "bulkhead.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: test
spec:
  {{- include "bulkhead.pod" . | nindent 2 }}
  restartPolicy: Never
  containers:
    - name: test
      {{- include "bulkhead.container" . | nindent 6 }}
      resources: {{ toJson .Values.controllerResources }}
      # The pod does not start until the controller has applied the fleet file and saved this key.
      env:
        - name: IS_APPLIED
          valueFrom:
            secretKeyRef: { name: {{ $name }}-state, key: applied.{{ include "bulkhead.fleetFile" . | sha256sum }} }
        - name: KEY_ID
          valueFrom:
            secretKeyRef: { name: {{ $name }}-keys, key: helm-test.access-key-id }
        - name: SECRET
          valueFrom:
            secretKeyRef: { name: {{ $name }}-keys, key: helm-test.secret-access-key }
      command:
        - sh
        - -euc
        - |
          s3() {
            curl --silent --show-error --fail --noproxy '*' --max-time 30 --retry 10 --retry-delay 2 --retry-all-errors \
              --aws-sigv4 aws:amz:us-east-1:s3 --user "$KEY_ID:$SECRET" --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \
              "$@" {{ $endpoint }}/bulkhead-helm-test/object
          }
          content="written at `date`"
          s3 --request PUT --header 'Content-Type: text/plain' --data-binary "$content"
          test "`s3`" = "$content"
          s3 --request DELETE
          echo "Stored, read and deleted an object."
{{- end }}
