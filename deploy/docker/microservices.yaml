# Skein with a process for each role, a shop that sends traces, and Grafana.
include: [surroundings.yaml]

x-process: &process
  build: { context: ../.., dockerfile: deploy/image/Dockerfile }
  image: skein
  volumes:
    - ./skein.yaml:/etc/skein.yaml:ro
    - ./rules:/etc/skein/rules:ro
    - blocks:/var/tempo/blocks
  # An ingester writes its live spans as blocks before it ends.
  stop_grace_period: 2m
  networks: { default: { aliases: [skein-processes] } }

services:
  # One address for all processes.
  skein:
    image: nginxinc/nginx-unprivileged:1.29-alpine
    command: [nginx, -c, /etc/nginx/skein/nginx.conf, -g, daemon off;]
    volumes:
      - ./nginx.conf:/etc/nginx/skein/nginx.conf:ro
      - ../helm/skein/files/gateway:/etc/nginx/skein/gateway:ro
    ports: ["3200:3200"]

  distributor:
    <<: *process
    command: [-config.file=/etc/skein.yaml, -target=distributor]
  ingester:
    <<: *process
    command: [-config.file=/etc/skein.yaml, -target=ingester]
    deploy: { replicas: 3 }
  querier:
    <<: *process
    command: [-config.file=/etc/skein.yaml, -target=querier]
    deploy: { replicas: 2 }
  query-frontend:
    <<: *process
    command: [-config.file=/etc/skein.yaml, -target=query-frontend]
  compactor:
    <<: *process
    command: [-config.file=/etc/skein.yaml, -target=compactor]

volumes:
  blocks: {}
