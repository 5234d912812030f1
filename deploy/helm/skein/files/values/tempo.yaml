# The defaults below `tempo` that a template in `config` may read, if the values are those of the chart tempo.
multitenancyEnabled: false
reportingEnabled: false
retention: 24h
server: { http_listen_port: 3200 }
storage: { trace: { backend: local } }
global_overrides: { per_tenant_override_config: /runtime-config/overrides.yaml }
metricsGenerator:
  enabled: false
  remoteWriteUrl: http://prometheus.monitoring:9090/api/v1/write
  storage: { path: /var/tempo/generator }
  traces_storage: {}
