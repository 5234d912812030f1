# Skein as one process, with a shop that sends traces, and Grafana.
include: [surroundings.yaml]

services:
  skein:
    build: { context: ../.., dockerfile: deploy/image/Dockerfile }
    image: skein
    command: [-config.file=/etc/skein.yaml]
    volumes:
      - ./skein.yaml:/etc/skein.yaml:ro
      - ./rules:/etc/skein/rules:ro
      - skein:/var/tempo
    ports: ["3200:3200", "9095:9095"]
    networks: { default: { aliases: [skein-processes] } }

volumes:
  skein: {}
