# This chart also takes the values of Tempo's charts tempo-distributed and tempo: see docs/guides/migrate-kubernetes.md. The notes of a release name
# each value that has no effect. If such a value concerns storage, retention, tenants or security, rendering fails.

# The chart for which the values were written: skein, tempo-distributed or tempo. It decides the names of objects and the default
# retention. Empty means tempo if the values have keys of that chart, such as tempo.storage, and otherwise skein.
valuesOf: ""

# SingleBinary:   one pod that does everything
# SimpleScalable: write, read and backend (compaction) pods
# Distributed:    a deployment for each role
# Empty means SingleBinary while storage.trace.backend is local, and Distributed with a bucket.
deploymentMode: ""

image:
  registry: null
  # The registry if neither `registry` nor global.image.registry names one. A released chart sets this and the repository to its own
  # image. With the chart from a checkout, build an image with deploy/image/Dockerfile.
  defaultRegistry: null
  repository: skein
  # Empty means the version of this chart.
  tag: null
  pullPolicy: IfNotPresent
  pullSecrets: []

# The name of a Secret whose entries become environment variables of all Skein pods, for the credentials of the bucket:
# AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AZURE_STORAGE_ACCOUNT and AZURE_STORAGE_KEY.
existingSecret: null

fullnameOverride: ""

global:
  image:
    registry: null
    pullSecrets: []
  priorityClassName: null
  clusterDomain: cluster.local
  dnsService: kube-dns
  dnsNamespace: kube-system
  commonLabels: {}
  extraArgs: []
  extraEnv: []
  extraEnvFrom: []

# Settings of all Skein pods.
tempo:
  # Configuration keys (docs/reference/configuration.md). They take precedence over everything that this chart generates.
  structuredConfig: {}
  # For all services. With IPv6 among the families, the gateway listens on IPv6 too.
  service: { ipFamilies: [], ipFamilyPolicy: null }
  podLabels: {}
  podAnnotations: {}
  podSecurityContext:
    runAsNonRoot: true
    fsGroup: 10001
    seccompProfile: { type: RuntimeDefault }
  securityContext:
    runAsUser: 10001
    runAsGroup: 10001
    allowPrivilegeEscalation: false
    readOnlyRootFilesystem: true
    capabilities: { drop: [ALL] }
  readinessProbe: { periodSeconds: 5, timeoutSeconds: 2 }
  livenessProbe: { periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6 }

multitenancyEnabled: false

server:
  httpListenPort: 3200
  logLevel: info

# TLS on all ports. The Secret holds tls.crt, tls.key and, for a cluster, ca.crt, as created by cert-manager.
tls:
  existingSecret: null
  # The server name that cluster members and the gateway verify in the certificate.
  serverName: skein
  # To turn TLS on, upgrade with each mode in turn; to turn it off, in reverse (docs/guides/tls.md).
  # allow: ports accept both protocols. prefer: pods and the gateway also connect with TLS. require: ports accept only TLS.
  mode: require
  # Allows an upgrade that skips a step, although it interrupts ingestion.
  skipUpgradeCheck: false

# Authentication and authorization (docs/guides/authentication.md). The Secret holds the API key file as keys.yaml.
access:
  existingSecret: null
  # access.tokens of the configuration file, for an identity provider.
  tokens: {}
  # The CIDR range of the gateway pods. Rejected requests are then logged with the original client address.
  trustedGateways: []

# Receiver protocols.
traces:
  otlp:
    grpc: { enabled: true, receiverConfig: {} }
    http: { enabled: true, receiverConfig: {} }
  jaeger:
    grpc: { enabled: false, receiverConfig: {} }
    thriftBinary: { enabled: false, receiverConfig: {} }
    thriftCompact: { enabled: false, receiverConfig: {} }
    thriftHttp: { enabled: false, receiverConfig: {} }
  zipkin: { enabled: false, receiverConfig: {} }
  opencensus: { enabled: false, receiverConfig: {} }

storage:
  # storage.trace of the configuration file.
  trace:
    # local, s3, gcs or azure
    backend: local
    # s3: { bucket: traces, endpoint: s3.eu-central-1.amazonaws.com }

# The overrides section of the configuration file: defaults for all tenants.
global_overrides:
  per_tenant_override_config: /runtime-config/overrides.yaml

# Per-tenant overrides. They are reloaded without a restart.
per_tenant_overrides: {}

# Takes the keys of both: `defaults` and the other keys of global_overrides, and names of tenants. It may also be a YAML string.
overrides:

# The whole configuration file as a template, instead of the one that this chart writes.
config: ""

# With useExternalConfig, the configuration is in a ConfigMap or Secret of yours, under tempo.yaml, and the per-tenant overrides
# are in a ConfigMap, under overrides.yaml.
useExternalConfig: false
externalConfigSecretName: ""
externalRuntimeConfigName: ""
# Changing the version restarts the pods.
externalConfigVersion: "0"
# ConfigMap or Secret
configStorageType: ConfigMap

serviceAccount:
  create: true
  name: null
  annotations: {}
  imagePullSecrets: []
  automountServiceAccountToken: false

# Only Skein pods can reach the internal cluster port. `from` restricts access to the other ports, as in a
# NetworkPolicy, and `gatewayFrom` to the gateway; empty allows all sources.
networkPolicy:
  enabled: true
  from: []
  gatewayFrom: []

# ---------------------------------------------------------------------------------------------------------------------
# Components. files/values/components.yaml has the default number of pods of each. All take these keys:
#
#   replicas: 2
#   # Memory budgets are derived from limits.memory. The disk cache takes half of ephemeral-storage, spill files an eighth.
#   resources: { requests: { cpu: "1" }, limits: { memory: 4Gi, ephemeral-storage: 10Gi } }
#   # Pods that may be unavailable at the same time while nodes are drained.
#   maxUnavailable: 1
#   autoscaling:
#     enabled: false
#     minReplicas: 2
#     maxReplicas: 10
#     targetCPUUtilizationPercentage: 60
#     targetMemoryUtilizationPercentage: null
#     behavior: {}
#     # Custom pod metrics and their target averages. examples/prometheus-adapter.yaml exposes them to Kubernetes.
#     targetMetrics: {}
#   service: { type: ClusterIP, annotations: {}, labels: {} }
#
# They also take annotations, labels, strategy, and the keys of a pod: podLabels, podAnnotations, extraArgs, extraEnv, extraEnvFrom,
# extraVolumes, extraVolumeMounts, initContainers, extraContainers, hostAliases, dnsConfig, priorityClassName, nodeSelector,
# tolerations, affinity, topologySpreadConstraints, lifecycle, terminationGracePeriodSeconds, podSecurityContext,
# containerSecurityContext.

# Default resources and pod settings for all components.
defaults: {}

# Components of Distributed. `config` is their section in the configuration file, and applies in every mode.
distributor: { config: {} }
ingester: { config: {} }
querier: { config: {} }
queryFrontend: { config: {} }
# Runs compaction and retention.
compactor: { config: {} }

# Components of SimpleScalable.
write: {}
read: {}
backend: {}

# The component of SingleBinary. It has one pod, and by default:
#   persistence: { enabled: true, size: 50Gi, storageClass: null, annotations: {} }
singleBinary: {}

# The metrics generator runs in the ingesters, so it has no pods of its own.
metricsGenerator:
  enabled: false
  # The section metrics_generator of the configuration file. The processors are in global_overrides.
  config: {}

# Alerting and recording rules (docs/reference/rules.md). Query-frontends evaluate them. Recorded series go to the remote_write of
# metricsGenerator. Without multitenancy, the name of the tenant is single-tenant.
ruler:
  # Each tenant's rule files, as text or as maps. A changed file needs no restart, a new tenant restarts the query-frontends.
  #   single-tenant:
  #     shop.yaml: { groups: [{ name: shop, rules: [{ alert: Incident, changes: {} }] }] }
  rules: {}
  # For tenants not listed above: an existing ConfigMap whose keys are rule files.
  #   team-a: rules-of-team-a
  existingConfigMaps: {}
  # One URL or a list. Every address of a name gets all alerts; dns+ and dnssrv+ work as in Mimir.
  alertmanagerUrl: ""
  # The external URL of the web UI, used for links in alerts.
  externalUrl: ""
  # Additional keys for the ruler section, such as external_labels and alertmanager_client.
  config: {}

# Jaeger's query API is always below /jaeger on the HTTP port (docs/guides/jaeger.md). With this, the query-frontend also has it on
# Jaeger's port, without the prefix.
jaegerQuery: { enabled: false, port: 16686 }

# An nginx reverse proxy: one address for queries, the web UI and ingestion.
gateway:
  enabled: false
  replicas: 2
  resources: {}
  maxUnavailable: 1
  terminationGracePeriodSeconds: 60
  autoscaling: { enabled: false, minReplicas: 2, maxReplicas: 4 }
  verboseLogging: true
  # Exposes /flush, /shutdown and the ring pages, as Tempo's gateway does. Disable if untrusted clients reach the gateway.
  operations: true
  image: { registry: null, repository: nginxinc/nginx-unprivileged, tag: 1.29-alpine, pullPolicy: IfNotPresent }
  service: { type: ClusterIP, port: 80, annotations: {}, labels: {}, additionalPorts: [] }
  # A Secret with tls.crt and tls.key. With it, both ports of the gateway speak TLS only.
  tls: { existingSecret: null }
  basicAuth:
    enabled: false
    username: null
    password: null
    # A Secret with .htpasswd, instead of username and password.
    existingSecret: null
  ingress: { enabled: false, ingressClassName: null, annotations: {}, labels: {}, hosts: [], tls: [] }
  nginxConfig:
    logFormat: |-
      main '$remote_addr - $remote_user [$time_local] $status "$request" $body_bytes_sent "$http_user_agent"';
    resolver: ""
    enableIPv6: false
    httpSnippet: ""
    serverSnippet: ""
    # The whole nginx.conf, instead of the one that this chart writes.
    file: ""

# Objects for the Prometheus Operator, and dashboards for Grafana's sidecar.
metaMonitoring:
  serviceMonitor: { enabled: false, namespace: null, labels: {}, annotations: {}, interval: null, scrapeTimeout: null, relabelings: [], metricRelabelings: [], tlsConfig: null, authorization: null }
  dashboards: { enabled: false, labels: { grafana_dashboard: "1" }, annotations: {} }
prometheusRule:
  # The alerts of docs/runbooks/alerts.md, and the groups below.
  enabled: false
  # The URL of docs/runbooks/alerts.md, used for runbook links in alerts.
  runbooks: docs/runbooks/alerts.md
  namespace: null
  labels: {}
  annotations: {}
  groups: []

# Additional Kubernetes objects, as maps or strings. Both may contain templates.
extraObjects: []
