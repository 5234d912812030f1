# Three deployments, with Azure Blob Storage. The Secret skein-azure has AZURE_STORAGE_KEY.
deploymentMode: SimpleScalable
existingSecret: skein-azure
multitenancyEnabled: true
storage:
  trace:
    backend: azure
    azure: { container_name: traces, storage_account_name: example }
overrides:
  team-a: { ingestion: { rate_limit_bytes: 5000000, burst_size_bytes: 10000000 } }
defaults:
  resources: { requests: { cpu: "1" }, limits: { memory: 4Gi, ephemeral-storage: 10Gi } }
write:
  replicas: 3
  autoscaling: { enabled: true, minReplicas: 3, maxReplicas: 9 }
gateway: { enabled: true }
