# The components of each mode, with the defaults of their values. The defaults are not in values.yaml, because templates
# could then not tell them from values that a user has set.
#
# roles:    the services that lead to the component
# replaces: a component of Tempo 3 whose values it takes too
# includes: components of Tempo whose work it also does. It gets their variables and volumes
SingleBinary:
  - name: single-binary
    key: singleBinary
    target: all
    roles: [distributor, ingester, query-frontend, compactor]
    includes: [metricsGenerator]
    defaults: { persistence: { enabled: true, size: 50Gi } }
SimpleScalable:
  - name: write
    key: write
    roles: [distributor, ingester]
    includes: [metricsGenerator]
    defaults: { replicas: 3, autoscaling: { minReplicas: 2, maxReplicas: 10 } }
  - name: read
    key: read
    roles: [query-frontend]
    defaults: { replicas: 2, autoscaling: { minReplicas: 2, maxReplicas: 10 } }
  - name: backend
    key: backend
    roles: [compactor]
    defaults: { replicas: 1, autoscaling: { minReplicas: 1, maxReplicas: 5 } }
Distributed:
  - name: distributor
    key: distributor
    roles: [distributor]
    defaults: { replicas: 2, autoscaling: { minReplicas: 2, maxReplicas: 10 } }
  - name: ingester
    key: ingester
    roles: [ingester]
    replaces: liveStore
    includes: [blockBuilder, metricsGenerator]
    defaults: { replicas: 3, autoscaling: { minReplicas: 2, maxReplicas: 10 } }
  - name: querier
    key: querier
    roles: []
    defaults: { replicas: 2, autoscaling: { minReplicas: 2, maxReplicas: 10 } }
  - name: query-frontend
    key: queryFrontend
    roles: [query-frontend]
    defaults: { replicas: 2, autoscaling: { minReplicas: 2, maxReplicas: 4 } }
  - name: compactor
    key: compactor
    roles: [compactor]
    replaces: backendWorker
    includes: [backendScheduler]
    defaults: { replicas: 1, autoscaling: { minReplicas: 1, maxReplicas: 5, targetCPUUtilizationPercentage: 80 } }
