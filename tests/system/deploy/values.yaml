# The cases of values.rs. The release is named tempo.

limits in the newer form:
  values:
    storage: &bucket { trace: { backend: s3, s3: { bucket: traces, endpoint: "127.0.0.1:9000" } } }
    overrides: { defaults: { compaction: { block_retention: 2160h } } }
    per_tenant_overrides: { bank: { compaction: { block_retention: 8760h } } }
    global: { extraArgs: [-config.expand-env=true] }
  equal:
    config/overrides/defaults/compaction/block_retention: 2160h
    runtime/overrides: { bank: { compaction: { block_retention: 8760h } } }
    # Both the names of this chart and those of Tempo's.
    ports/tempo-skein-query-frontend: [3200, 9095, 3100]
    ports/tempo-query-frontend: [3200, 9095, 3100]
    ports/tempo-distributor: [3200, 9095, 4317, 4318, 3100, 55680, 55681]
  contains:
    container/querier/args: [-config.expand-env=true]

limits in the older form:
  values:
    global_overrides: { block_retention: 2160h }
    overrides: { bank: { block_retention: 8760h } }
  equal:
    config/overrides/block_retention: 2160h
    config/compactor: null
    runtime/overrides: { bank: { block_retention: 8760h } }
    StatefulSet/tempo-skein-single-binary/spec/volumeClaimTemplates:
      - { metadata: { name: data }, spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 50Gi } } } }

the overrides file as a string:
  values:
    overrides: |
      overrides:
        "*": { ingestion_rate_limit_bytes: 150000000 }
        "{{ .Release.Name }}": { block_retention: 8760h }
  equal:
    runtime/overrides: { "*": { ingestion_rate_limit_bytes: 150000000 }, tempo: { block_retention: 8760h } }

other limits as strings:
  values:
    overrides: "overrides: {}"
    global_overrides: "block_retention: 2160h"
    per_tenant_overrides: "bank: { block_retention: 8760h }"
  equal:
    config/overrides/block_retention: 2160h
    config/overrides/per_tenant_override_config: /runtime-config/overrides.yaml
    runtime/overrides: { bank: { block_retention: 8760h } }

a string of limits that is not YAML:
  values: { overrides: "overrides: [" }
  fails: ["overrides: the string is not a YAML map"]

retention of the worker:
  values:
    backendWorker: { config: { compaction: { block_retention: 2160h } } }
  equal: &ninety_days { config/compactor/compaction/block_retention: 2160h }

retention of the scheduler beside a default:
  values:
    compactor: { config: { compaction: { block_retention: 48h } } }
    backendScheduler: { config: { provider: { compaction: { compaction: { block_retention: 2160h } } } } }
  equal: *ninety_days

retention in structuredConfig:
  values:
    backendWorker: { config: { compaction: { block_retention: 48h } } }
    tempo: { structuredConfig: { compactor: { compaction: { block_retention: 2160h } } } }
  equal: { config/compactor/compaction/block_retention: 2160h, config/backend_worker/compaction: null }

components of Tempo 3:
  values:
    valuesOf: tempo-distributed
    storage: { trace: { backend: s3, s3: { bucket: traces, endpoint: "127.0.0.1:9000", access_key: key, secret_key: "${S3_SECRET_KEY}" } } }
    defaults: { nodeSelector: { infra: "" }, extraEnv: [{ name: A, value: all }] }
    ingest: { kafka: { address: "kafka:9092" } }
    liveStore: { replicas: 5, terminationGracePeriodSeconds: 60, persistence: { enabled: true } }
    blockBuilder: { replicas: 5, extraArgs: [-config.expand-env=true], extraEnvFrom: [{ secretRef: { name: tempo-s3 } }] }
    metricsGenerator: { enabled: true, extraEnv: [{ name: A, value: generator }] }
    backendWorker: { replicas: 4, podDisruptionBudget: { enabled: false } }
    querier: { replicaz: 3 }
    extraObjects: [{ apiVersion: v1, kind: ConfigMap, metadata: { name: "{{ .Release.Name }}-more" } }]
  equal:
    config/compactor/compaction/block_retention: 48h
    Deployment/tempo-ingester/spec/replicas: 5
    Deployment/tempo-compactor/spec/replicas: 4
    PodDisruptionBudget/tempo-compactor: null
    ConfigMap/tempo-more/kind: ConfigMap
    pod/ingester/terminationGracePeriodSeconds: 300
    pod/querier/nodeSelector: { infra: "" }
    container/ingester/env/1: { name: A, value: generator }
    container/ingester/env/2: null
    container/distributor/envFrom: [{ secretRef: { name: tempo-s3 } }]
  contains:
    notes: [querier.replicaz, blockBuilder.replicas, liveStore.persistence, without Kafka]

templates as in a default file:
  values:
    valuesOf: tempo-distributed
    storage: *bucket
    access: { existingSecret: skein-keys }
    overrides: { defaults: {}, per_tenant_override_config: /runtime-config/overrides.yaml }
    per_tenant_overrides: null
    minio: { enabled: false, rootPassword: unused }
    memberlist: { cluster_label: "{{ .Release.Name }}", bind_port: 7000 }
    ownRetention: 100h
    config: |
      cache: {{ include "tempo.cacheConfig" . | nindent 2 }}
      storage: {{ toJson .Values.storage }}
      overrides: {{ toJson .Values.overrides }}
      memberlist: {{ toJson .Values.memberlist }}
      backend_worker: { compaction: { block_retention: {{ .Values.ownRetention }} } }
      distributor: { receivers: { zipkin: { endpoint: "0.0.0.0:9000" } } }
    querier:
      affinity: |
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution: [{ topologyKey: {{ .Release.Name }} }]
    gateway:
      enabled: true
      basicAuth: { enabled: true, htpasswd: "{{ .Release.Name }}:hash" }
      nginxConfig: { file: "auth_basic_user_file {{ .Release.Name }};" }
  equal:
    config/compactor/compaction/block_retention: 100h
    config/memberlist: { cluster_label: tempo, bind_port: 7000, join_members: ["tempo-gossip-ring:7000"] }
    config/access/key_file: /access/keys.yaml
    runtime/overrides: {}
    ports/tempo-distributor: [3200, 9095, 9000, 3100]
    Deployment/tempo-querier/spec/strategy/rollingUpdate/maxUnavailable: 1
    Secret/tempo-gateway/stringData/.htpasswd: "tempo:hash"
    ConfigMap/tempo-gateway/data/nginx.conf: "auth_basic_user_file tempo;\n"
    container/nginx/readinessProbe: { tcpSocket: { port: gateway } }

the chart tempo:
  values:
    tempo:
      storage: *bucket
      retention: 2160h
      multitenancyEnabled: true
      server: { http_listen_port: 3100 }
      receivers: { jaeger: null, zipkin: { endpoint: "0.0.0.0:9411" } }
      metricsGenerator: { enabled: true, remoteWriteUrl: "http://127.0.0.1:9090/write", storage: { path: /tmp/tempo } }
      overrides: { per_tenant_override_config: /conf/overrides.yaml }
      extraArgs: { config.expand-env: true }
    persistence: { enabled: true, storageClassName: fast }
    securityContext: { runAsUser: 65532 }
    serviceMonitor: { enabled: true, additionalLabels: { release: prometheus } }
    networkPolicy: { allowExternal: false, egress: { enabled: true, ports: [{ port: 443 }] } }
  equal:
    config/storage/trace/s3/bucket: traces
    config/compactor/compaction/block_retention: 2160h
    config/multitenancy_enabled: true
    config/metrics_generator/storage: { path: /var/tempo/generator, remote_write: [{ url: "http://127.0.0.1:9090/write" }] }
    config/overrides/defaults/metrics_generator/processors: [service-graphs, span-metrics]
    ports/tempo: [3100, 9095, 4317, 4318, 9411, 3200, 55680, 55681]
    container/single-binary/args: [-target=all, -config.file=/conf/tempo.yaml, -config.expand-env=true]
    container/single-binary/securityContext/runAsUser: 65532
    StatefulSet/tempo/spec/volumeClaimTemplates:
      - metadata: { name: storage }
        spec: { accessModes: [ReadWriteOnce], storageClassName: fast, resources: { requests: { storage: 10Gi } } }
    ServiceMonitor/tempo-metrics/metadata/labels/release: prometheus
    NetworkPolicy/tempo/spec/ingress/1/from: [{ podSelector: { matchLabels: { tempo-client: "true" } } }]
    NetworkPolicy/tempo/spec/egress/2: { ports: [{ port: 443 }] }

defaults of the chart tempo:
  values:
    tempo: { overrides: { bank: { block_retention: 8760h } } }
    service: { type: LoadBalancer }
  equal:
    config/compactor/compaction/block_retention: 24h
    runtime/overrides/bank/block_retention: 8760h
    ports/tempo: [3200, 9095, 4317, 4318, 14250, 14268, 3100, 55680, 55681]
    Service/tempo-distributor/spec/type: ClusterIP
  contains:
    notes: [kept for 24h, The pod has no volume, resources.limits.memory]

replicas of the chart tempo form a cluster:
  values: { replicas: 2, tempo: { storage: *bucket } }
  equal:
    StatefulSet/tempo/spec/replicas: 2
    container/single-binary/args/0: -target=scalable-single-binary
    ports/tempo-gossip-ring: [7946]

requests, disks and IPv6:
  values:
    fullnameOverride: skein
    storage: *bucket
    tempo: { service: { ipFamilies: [IPv6] } }
    gateway: { enabled: true, autoscaling: { enabled: true } }
    querier: { autoscaling: { enabled: true, targetMemoryUtilizationPercentage: 70 }, resources: { limits: { ephemeral-storage: 1.5G } } }
    compactor: { autoscaling: { enabled: true }, resources: { limits: { cpu: 100m } } }
    ingester: { terminationGracePeriodSeconds: 30 }
    metricsGenerator: { enabled: true, config: { storage: { remote_write: [{ url: "http://127.0.0.1:9090/write" }] } } }
  equal:
    container/querier/resources/requests: { cpu: 500m, memory: 1Gi }
    container/compactor/resources/requests: null
    Service/skein-gossip-ring/spec/ipFamilies: [IPv6]
    Service/skein-gossip-ring/spec/ipFamilyPolicy: PreferDualStack
  contains:
    container/querier/args: ['disk_cache.max_bytes=750000000"', 'max_spill_bytes=187500000"']
    container/ingester/args: ['disk_cache.max_bytes=536870912"', 'remote_write_queue_bytes=268435456"']
    ConfigMap/skein-gateway/data/nginx.conf: ["listen [::]:8080;", "listen [::]:4317;"]
    notes: [ingester.terminationGracePeriodSeconds is below 120]

blocks in /tmp without a volume:
  values: { tempo: { storage: { trace: { local: { path: /tmp/traces } } } } }
  equal: { config/storage/trace/local/path: /var/tempo/traces }
  contains: { notes: [/tmp/traces is read-only, "Set valuesOf: tempo"] }

a template without the defaults of the chart tempo:
  values:
    valuesOf: tempo
    config: |
      compactor: { compaction: { block_retention: {{ .Values.tempo.retention }} } }
      distributor: { receivers: {{ toJson .Values.tempo.receivers }} }
      {{- if .Values.tempo.metricsGenerator.enabled }}
      metrics_generator: { storage: { path: /tmp/tempo } }
      {{- end }}
  equal:
    config/compactor/compaction/block_retention: 24h
    config/distributor/receivers/otlp/protocols/grpc/endpoint: "0.0.0.0:4317"
    config/metrics_generator: null

keys that tempo-distributed leaves out:
  values:
    valuesOf: tempo-distributed
    storage: *bucket
    querier: { config: { query_timeout: 30s, max_concurrent_queries: 7 } }
    backendScheduler: { config: { maintenance_interval: 1m } }
    compactor: { enabled: false }
  equal:
    config/querier: { max_concurrent_queries: 7 }
  contains:
    notes: [querier.config.query_timeout, backendScheduler.config.maintenance_interval, compactor.enabled is false, disk cache of querier]

ports that clients of tempo-distributed use:
  values:
    valuesOf: tempo-distributed
    storage: *bucket
    queryFrontend: { service: { type: NodePort, httpMetricsPort: 80, grpcPort: 9095 } }
    traces: { otlp: { grpc: { port: 5317 } } }
    gateway: { enabled: true }
  equal:
    ports/tempo-query-frontend: [3200, 9095, 80, 3100]
    Service/tempo-query-frontend/spec/ports/2/targetPort: http-metrics
    ports/tempo-gateway: [80, 5317]

an external configuration of tempo-distributed:
  values: { valuesOf: tempo-distributed, useExternalConfig: true }
  equal: { Deployment/tempo-ingester/spec/replicas: 3 }

keys and a default that forbids the last flush:
  values:
    access: { existingSecret: skein-keys }
    ingester: { config: { flush_all_on_shutdown: false } }
  equal: { config/ingester/flush_all_on_shutdown: true }

serious values without effect:
  values:
    retention: 2160h
    multitenancy_enabled: true
    minio: { enabled: true }
    enterprise: { enabled: true }
    memberlist: { tls_enabled: true }
    storage: { traces: { backend: s3 } }
    tempo: { persistence: { enabled: true } }
    gateway: { enabled: true, basicauth: { enabled: true } }
  fails: ["retention: has no effect", multitenancy_enabled, minio.enabled, enterprise.enabled, memberlist.tls_enabled,
    storage.traces.backend, tempo.persistence, gateway.basicauth.enabled]

an Ingress without hosts:
  values: { gateway: { enabled: true, ingress: { enabled: true } } }
  fails: [gateway.ingress.hosts]

an Ingress lets large batches pass:
  values:
    gateway:
      enabled: true
      ingress: { enabled: true, annotations: { nginx.org/client-max-body-size: 64m }, hosts: [{ host: a.example, paths: [{ path: / }] }] }
  equal:
    Ingress/tempo-skein-gateway/metadata/annotations:
      { nginx.ingress.kubernetes.io/proxy-body-size: 32m, nginx.org/client-max-body-size: 64m }

two retentions:
  values: { tempo: { retention: 1h }, compactor: { config: { compaction: { block_retention: 2160h } } } }
  fails: ["tempo.retention: 1h", "block_retention: 2160h"]

another retention in a template:
  values: { config: "compactor: {compaction: {block_retention: 2160h}}", tempo: { retention: 1h } }
  fails: ["config: 2160h", "tempo.retention: 1h"]

a template that ignores tenants:
  values: { config: "server: {}", multitenancyEnabled: true }
  fails: ["multitenancyEnabled: has no effect"]

a template without its defaults:
  values: { config: "{{ .Values.enterprise.enabled }}" }
  fails: [helm get values --all]

limits beside an external configuration:
  values: { useExternalConfig: true, per_tenant_overrides: { bank: { block_retention: 8760h } } }
  fails: [per_tenant_overrides.bank.block_retention, useExternalConfig]

limits in a file that is not read:
  values: { overrides: { per_tenant_override_config: /etc/limits.yaml, bank: { block_retention: 8760h } } }
  fails: [the limits of bank have no effect]

a bucket without its backend:
  values: { storage: { trace: { s3: { bucket: traces } } } }
  fails: [Set storage.trace.backend to s3]

a secret that is not replaced:
  values: { storage: { trace: { backend: s3, s3: { secret_key: "${KEY}" } } } }
  fails: [-config.expand-env=true]

blocks outside of the volume:
  values: { tempo: { storage: { trace: { local: { path: /tmp/traces } } } }, persistence: { enabled: true } }
  fails: [/tmp/traces is on no volume]

a retention of components that are off:
  values:
    backendScheduler: { enabled: false }
    backendWorker: { config: { compaction: { block_retention: 1h } } }
  fails: ["backendWorker.config.compaction.block_retention: has no effect"]

limits without defaults above them:
  values: { overrides: { ingestion: { rate_limit_bytes: 1 }, metrics_generator: { processors: [span-metrics] } } }
  fails: [overrides.ingestion.rate_limit_bytes, overrides.metrics_generator, below overrides.defaults]

values of a chart that includes another:
  values: { tempo-distributed: { querier: { replicas: 3 } } }
  fails: [Pass only the part below this key]

replicas without a bucket:
  values: { valuesOf: tempo, replicas: 2 }
  fails: ["replicas: 2 needs a bucket"]

a gateway that ignores its password:
  values: { gateway: { enabled: true, basicAuth: { enabled: true, existingSecret: users }, nginxConfig: { file: "events {}" } } }
  fails: [ignores gateway.basicAuth]

rules of several tenants:
  values:
    storage: *bucket
    multitenancyEnabled: true
    metricsGenerator: { enabled: true, config: { storage: { remote_write: [{ url: "http://127.0.0.1:9090/api/v1/write" }] } } }
    ruler:
      alertmanagerUrl: ["http://127.0.0.1:9093", "http://127.0.0.1:9094"]
      config: { query_offset: 1m }
      rules:
        Team_A:
          text.yaml: "groups: [{name: a, rules: [{alert: A, expr: '{ }', annotations: {a: '{{ $value }}'}}]}]"
          map.yml: { groups: [{ name: b, rules: [{ alert: B, changes: {} }] }] }
      existingConfigMaps: { bank: rules-of-bank }
  equal:
    config/ruler: { directory: /etc/skein/rules, alertmanager_url: ["http://127.0.0.1:9093", "http://127.0.0.1:9094"], query_offset: 1m }
    container/query-frontend/volumeMounts/3: { name: rules-team-a-e61a5482, mountPath: /etc/skein/rules/Team_A, readOnly: true }
    container/query-frontend/volumeMounts/4/mountPath: /etc/skein/rules/bank
    pod/query-frontend/volumes/4/configMap/name: rules-of-bank
    container/ingester/volumeMounts/3: null
  contains:
    ConfigMap/tempo-skein-rules-team-a-e61a5482/data: ["{{ $value }}", "changes: {}"]
    container/query-frontend/args: [remote_write_queue_bytes]

rules without an Alertmanager:
  values:
    ruler: { existingConfigMaps: { single-tenant: rules-of-bank } }
  equal:
    container/single-binary/volumeMounts/3/mountPath: /etc/skein/rules/single-tenant
  contains:
    notes: [set ruler.alertmanagerUrl]

an Alertmanager without rules:
  values:
    ruler: { alertmanagerUrl: "http://127.0.0.1:9093" }
  equal: { config/ruler: null }
  contains:
    notes: [no effect without ruler.rules]

rules of a tenant without multitenancy:
  values:
    ruler: { existingConfigMaps: { bank: rules-of-bank } }
  fails: [rules of bank would not be read]

rules without the name of a file:
  values:
    ruler: { rules: { single-tenant: { groups: [{ name: a }] } } }
  fails: [ruler.rules.single-tenant.groups, such as shop.yaml]

rules of one tenant in two places:
  values:
    ruler: { rules: { single-tenant: { a.yaml: "groups: []" } }, existingConfigMaps: { single-tenant: rules-of-bank } }
  fails: [Keep one of them]

the port of Jaeger's API:
  values:
    storage: *bucket
    jaegerQuery: { enabled: true }
  equal:
    config/query_frontend/jaeger/listen_address: 0.0.0.0:16686
    ports/tempo-skein-query-frontend: [3200, 9095, 16686, 3100]
    ports/tempo-skein-ingester: [3200, 9095, 3100]
  contains:
    NetworkPolicy/tempo-skein/spec/ingress: [jaeger-query]

the port of Jaeger's API in the configuration:
  values:
    tempo: { structuredConfig: { query_frontend: { jaeger: { listen_address: "0.0.0.0:8686" } } } }
  equal:
    container/single-binary/ports/2: { name: jaeger-query, containerPort: 8686 }
