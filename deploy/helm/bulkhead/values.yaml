# docs/operators/kubernetes.md explains these values.

# `standalone` runs one pod, which keeps one copy of the data. `fleet` runs pods in three AZs. This cannot be changed later.
mode: standalone

# Build the image from deploy/Containerfile.
image:
  repository: localhost/bulkhead
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The volume of each pod. It should have ext4 or XFS.
persistence:
  size: 100Gi
  # Default: the cluster's default class.
  storageClass: null

# The resources of each pod. A fleet's first cell is sized for the memory limit.
resources:
  requests:
    cpu: "1"
    memory: 4Gi
  limits:
    memory: 4Gi

# The resources of the sidecar.
controllerResources:
  requests:
    cpu: 10m
    memory: 64Mi
  limits:
    memory: 512Mi

# The file for `bulkhead apply`: accounts, buckets, users, keys, backups and settings.
fleetFile: ""
# The Secrets to which the fleet file refers, as { file = "/release/secrets/NAME/KEY" }.
secrets: []

standalone:
  # A Secret with BULKHEAD_ROOT_USER and BULKHEAD_ROOT_PASSWORD. Default: generate them into the Secret RELEASE-keys.
  rootSecret: ""

fleet:
  # Each additional pod in the three AZs leads to another cell.
  replicasPerAz: 1
  # Three values of the node label `zoneLabel`. Default: pods of different AZs never share a node, and go to different
  # zones if the nodes have zones with room.
  zones: []
  zoneLabel: topology.kubernetes.io/zone
  region: us-east-1
  # The capacity of the first cell, such as 500GiB. Later cells are identical to it.
  cellSize: all
  # The text of a blueprint for the first cell. Default: fit one to the pods.
  blueprint: ""
  # Whether to declare lower rates if a cell fails its load test only on speed.
  acceptMeasuredRates: true
  stampCells: true
  # The options of `bulkhead rollout start`, which follows a change of the image.
  rollout:
    bakeSeconds: 600
    requests: 1000
    trialCell: false
  # The address of a host's Service, such as { a-0: 10.96.4.10 }. Needed only to recreate a deleted Service.
  clusterIPs: {}

service:
  type: ClusterIP
  annotations: {}

# Serves HTTPS on port 9443, instead of HTTP on port 9000. The certificate must cover the first of the `domains` in
# `fleetFile`.
tls:
  # Whether to serve plain HTTP on port 9000 as well.
  plainHttp: false
  # A Secret of type kubernetes.io/tls. Default with cert-manager: RELEASE-tls.
  secretName: ""
  certManager:
    enabled: false
    issuerRef: {}
    dnsNames: []

ingress:
  enabled: false
  className: ""
  annotations: {}
  hosts: []
  tls: []

networkPolicy:
  enabled: false
  # The peers that may use S3, the console and the metrics. Default: all.
  from: []

# Each pod serves the metrics of its processes on port 9090, without authentication.
serviceMonitor:
  enabled: false
  labels: {}

# Declares the account `helm-test`, which `helm test` uses.
test:
  enabled: true

userId: 10001
podAnnotations: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
