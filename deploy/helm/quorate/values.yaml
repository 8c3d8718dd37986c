# See docs/guides/containers.md.

# Required. `quorate cluster init` prints it.
clusterId: ""

# Build it from deploy/docker/Dockerfile, and push it to your registry.
image:
  repository: quorate
  # By default, the chart's appVersion. Quote a tag that looks like a number.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The IDs of all pods. Set one to null where the platform assigns it, as OpenShift does.
podSecurityContext:
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001

# Whether the data nodes serve Kafka clients on port 9092.
kafka: true
logFormat: json

# Tiered storage (docs/operations/tiered-storage.md). Only the data nodes use these values.
objectStore:
  # Such as s3://BUCKET/PREFIX?region=REGION. Never change it without copying the objects.
  url: ""
  # An existing secret whose keys become variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  credentialsSecret: ""
  # Or an existing service account that is bound to a role with rights on the bucket.
  serviceAccountName: ""

# There are always three observers.
observer:
  # Overrides image.tag, so that the observers can be upgraded first.
  imageTag: ""
  storage:
    size: 2Gi
    # Empty means the cluster's default class.
    className: ""
  resources:
    requests: { cpu: 250m, memory: 256Mi }
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}
  # Further lines for the configuration file, in TOML (docs/reference/configuration.md).
  settings: ""

node:
  # At least 3. Each needs its own Kubernetes node, and its own secret.
  replicas: 3
  storage:
    size: 50Gi
    className: ""
  # A separate volume for the write-ahead log, of at least 6Gi. Choose it before the first start.
  walStorage:
    size: ""
    className: ""
  # A CPU limit would throttle the event loop, which can cause failovers.
  resources:
    requests: { cpu: "1", memory: 2Gi }
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}
  settings: ""

# The weekly chaos job, which kills one data node (docs/operations/chaos.md). It needs the secret RELEASE-chaos.
chaos:
  enabled: false
  # The target `chaos` of the Dockerfile, which adds kubectl.
  image:
    repository: quorate-chaos
    tag: ""
  # Shortly before the window opens.
  schedule: "55 0 * * 0"
  timeZone: UTC
  window: { days: [sun], from: "01:00", to: "05:00" }
  webhook: ""
  storage:
    size: 1Gi
    className: ""
