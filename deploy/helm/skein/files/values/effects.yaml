# Says which values have an effect. templates/_effects.tpl reports all others. Entries are regular expressions for a whole
# path, and cover everything below that path. If a template begins to read a value, add the value here.

# Pod settings, valid under global, defaults, tempo and each component.
pod: [affinity, containerSecurityContext, dnsConfig, dnsConfigOverides, extraArgs, extraContainers, extraEnv, extraEnvFrom,
  extraVolumeMounts, extraVolumes, hostAliases, initContainers, lifecycle, livenessProbe, nodeSelector, podAnnotations, podLabels,
  podSecurityContext, priorityClassName, readinessProbe, resources, revisionHistoryLimit, terminationGracePeriodSeconds,
  tolerations, topologySpreadConstraints]

# Further keys of a component.
component:
  - annotations|labels|minReadySeconds
  - service\.(type|annotations|labels|loadBalancerIP|loadBalancerClass|loadBalancerSourceRanges|(in|ex)ternalTrafficPolicy)
  - appProtocol\.grpc
deployment:
  - replicas|strategy|maxUnavailable|podDisruptionBudget\.enabled
  - autoscaling\.(hpa\.)?(enabled|minReplicas|maxReplicas|behavior|targetMetrics|target(CPU|Memory)UtilizationPercentage)
  - autoscaling\.keda\.(enabled|triggers)

always:
  - valuesOf|deploymentMode|existingSecret|nameOverride|fullnameOverride|extraObjects|enabled
  - useExternalConfig|externalConfigSecretName|externalRuntimeConfigName|externalConfigVersion|configStorageType
  - image\.(registry|defaultRegistry|repository|tag|pullPolicy|pullSecrets)
  - global\.(image\.(registry|pullSecrets)|imageRegistry|clusterDomain|dnsService|dnsNamespace|commonLabels|labels)
  - tempo\.(securityContext|(image\.)?pullSecrets|service\.(ipFamilies|ipFamilyPolicy))
  - server\.(httpListenPort|logLevel)|storage\.trace\.backend|(global_)?overrides\.per_tenant_override_config
  - traces\.(otlp\.(grpc|http)|jaeger\.(grpc|thrift(Binary|Compact|Http))|zipkin|opencensus)\.(enabled|receiverConfig\.endpoint)
  - traces\.otlp\.grpc\.port|queryFrontend\.service\.(httpMetrics|grpc)Port
  - tls\.(existingSecret|serverName|mode|skipUpgradeCheck)|access\.existingSecret|metricsGenerator\.enabled
  - serviceAccount\.(create|name|annotations|labels|imagePullSecrets|automountServiceAccountToken)
  - networkPolicy\.(enabled|from|gatewayFrom|ingress|allowExternal|explicitNamespacesSelector|egress\.(enabled|blockDNSResolution|ports|to))
  - gateway\.(enabled|verboseLogging|operations|tls\.existingSecret|image\.(registry|repository|tag|pullPolicy|pullSecrets))
  - gateway\.service\.(port|clusterIP|nodePort|grpcNodePort|additionalPorts)
  - gateway\.basicAuth\.(enabled|username|password|htpasswd|existingSecret)
  - gateway\.ingress\.(enabled|ingressClassName|annotations|labels|hosts|tls)
  - gateway\.nginxConfig\.(logFormat|resolver|(main|http|server)Snippet|file|ssl|tlsSecretName|enableIPv6)
  - (metaMonitoring\.)?serviceMonitor\.(enabled|namespace|labels|additionalLabels|annotations|interval|scrapeTimeout)
  - (metaMonitoring\.)?serviceMonitor\.(relabelings|metricRelabelings|tlsConfig|authorization)
  - metaMonitoring\.dashboards\.(enabled|labels|annotations)
  - prometheusRule\.(enabled|runbooks|namespace|labels|annotations|groups)
  - ruler\.(rules|existingConfigMaps)|jaegerQuery\.(enabled|port)

# Unless useExternalConfig is set.
configMap:
  - config|tempo\.structuredConfig|access\.(tokens|trustedGateways)|(tempo\.)?(overrides|global_overrides|per_tenant_overrides)
  - ruler\.(alertmanagerUrl|externalUrl|config)

# Unless useExternalConfig or config is set.
sections:
  - multitenancyEnabled|streamOverHTTPEnabled|(tempo\.)?storage\.trace|server\.(logFormat|(grpc|http)_server_\w+)
  - queryFrontend\.mcp_server
  - backendWorker\.config\.compaction|backendScheduler\.config\.provider\.compaction
  - traces\.(otlp\.(grpc|http)|jaeger\.(grpc|thrift(Binary|Compact|Http))|zipkin|opencensus)\.receiverConfig
  - memberlist\.(cluster_label|bind_addr|bind_port)
  - tempo\.(multitenancyEnabled|authEnabled|streamOverHttpEnabled|retention|receivers|server|ingester|querier|queryFrontend)
  - tempo\.(backendScheduler|backendWorker|metricsGenerator\.(enabled|remoteWriteUrl|processor|registry|storage))

# The keys of each `config` that the chart tempo-distributed reads. Its values may have others, with which no process would start.
# So with valuesOf: tempo-distributed only these count, and otherwise all.
configKeys:
  distributor: [log_received_traces, log_received_spans, log_discarded_spans, extend_writes, max_attribute_bytes, cost_attribution]
  ingester: [trace_idle_period, flush_check_period, max_block_bytes, max_block_duration, complete_block_timeout, flush_all_on_shutdown]
  querier: [frontend_worker, trace_by_id, search, max_concurrent_queries]
  queryFrontend: [max_outstanding_per_tenant, max_retries, search, trace_by_id, metrics]
  compactor: [compaction]
  metricsGenerator: [processor, registry, storage, metrics_ingestion_time_range_slack]

# In the mode SingleBinary.
single:
  - (singleBinary\.)?persistence\.(enabled|size|storageClass|storageClassName|annotations|accessModes|selector|enableStatefulSetAutoDeletePVC)
  - global\.storageClass

# If the values are those of the chart tempo. The keys of a pod and of a component then count at the top too.
tempo:
  - replicas|securityContext|extraLabels|service\.(clusterIP|protocol)

# These values fail rendering.
refused:
  minio\.enabled: >-
    this chart has no MinIO, and an upgrade would delete the old one with its traces. Mark its objects with
    helm.sh/resource-policy=keep, name it in storage.trace.s3, and set minio.enabled=false
  enterprise\.enabled: the tokens and access policies of Grafana Enterprise Traces would not be checked. Use access instead
  traces\.kafka|tempo\.receivers\.kafka: Skein reads no spans from Kafka. Let a collector read the topic and send OTLP
  (tempo\.)?overrides\.(compaction|metrics_generator|ingestion\.(rate_limit|burst_size)_bytes): >-
    a section of limits would count as the name of a tenant here. Move it below overrides.defaults
  tempo-distributed|tempo\.tempo: these are the values of a chart that includes Tempo's. Pass only the part below this key
  tempo\.persistence: the chart tempo does not read this either. Move it to the top, as persistence
  tempo\.compactor\.compaction\.block_retention: the chart tempo does not read this either. Set tempo.retention
  memberlist\.tls_enabled: gossip is not encrypted. It carries no spans; tls.existingSecret protects those

# The notes name these values with a reason, even if a template in `config` reads them.
unneeded:
  memcached\w*|cache: each process has caches of its own
  ingest|blockBuilder\.config|liveStore\.config|tempo\.liveStore: spans go to the bucket without Kafka
  (ingester|liveStore|blockBuilder|metricsGenerator|backendScheduler|backendWorker|compactor)\.persisten\w+: these pods need no volume
  ingester\.config\.replication_factor|\w+\.zoneAwareReplication|rollout_operator: spans are stored once, not in replicas
  (tempo\.)?storage\.trace\.block|tempo\.metricsGenerator\.traces_storage|metricsGenerator\.config\.traces_storage: Skein has its own format of blocks
  tempo\.(image\.)?(registry|repository|tag|pullPolicy): the value image names the image of Skein
  tempoQuery|queryFrontend\.(query|ingress): Skein has its own web UI instead of Jaeger's. For Jaeger's API on its port, set jaegerQuery.enabled
  ingress|(\w+\.)?route\.\w+: use gateway.ingress, or put the object into extraObjects
  metaMonitoring\.grafanaAgent|grafana-agent-operator: use metaMonitoring.serviceMonitor
  (tempo\.)?reportingEnabled: Skein reports nothing to anybody
  tempo\.memBallastSizeMbs|global\.goSettings: all sizes follow from resources.limits.memory
  license|tokengenJob|provisioner|adminApi|enterprise(Gateway|FederationFrontend)|kubectlImage|storage\.admin: they are for Grafana Enterprise Traces
  \w+\.(livenessProbe|readinessProbe)\.(httpGet|tcpSocket|exec|grpc|initialDelaySeconds)|\w+\.startupProbe: the chart chooses the requests of probes, and waits for the start
  gateway\.(extraArgs|livenessProbe|readinessProbe)|querier\.(service|appProtocol)|liveStore\.terminationGracePeriodSeconds: the chart decides this by itself

# Any other value without effect stops the rendering if its path contains one of these words, unless it is `harmless`.
serious: (?i)storage|persist|bucket|\b(s3|gcs|azure)\b|retention|tenant|tenancy|override|tls|ssl|auth|secur|secret|password|access|networkPolicy|sourceRanges|serviceAccount
harmless:
  # All charts of an umbrella chart share these values.
  - global
  - \w+\.image\.pullSecrets|defaults\.statefulSetRecreateJob|\w+\.dnsConfigOverides
  - backendScheduler\.config\.provider\.retention\.interval|.*max_(jobs|time|outstanding)_per_tenant|.*retention_concurrency
  # Names of labels and annotations can contain any word.
  - .*([aA]nnotations|[lL]abels|nodeSelector|resources)
