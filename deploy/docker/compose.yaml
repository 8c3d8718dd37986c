# A secure cluster of six containers on one machine, for trials. See docs/guides/containers.md.
#   docker compose up --detach
#   docker compose run --rm cli cluster health --wait 5m

name: quorate

x-image: &image
  image: quorate:0.1.0
  pull_policy: never

x-process: &process
  <<: *image
  init: true
  restart: unless-stopped
  # On SIGTERM, a data node hands off its leaders for up to 20 s.
  stop_grace_period: 60s
  depends_on:
    init:
      condition: service_completed_successfully

x-observer: &observer
  <<: *process
  healthcheck:
    test: [CMD, curl, --fail, --silent, --insecure, "https://127.0.0.1:9101/readyz"]
    interval: 5s
    start_period: 1m

x-node: &node
  <<: *process
  environment:
    # The production WAL takes 3 GB for each node.
    QUORATE_WAL_SIZE: dev
  healthcheck:
    test: [CMD, curl, --fail, --silent, --insecure, "https://127.0.0.1:9301/readyz"]
    interval: 5s
    start_period: 1m

services:
  # Builds the image, and writes the certificates and configuration files at the first start.
  init:
    <<: *image
    build:
      context: ../..
      dockerfile: deploy/docker/Dockerfile
    entrypoint: [sh, -c]
    command:
      - >-
        test -d /etc/quorate/ca || quorate cluster init --out /etc/quorate
        --observers observer-1,observer-2,observer-3 --nodes node-1,node-2,node-3
    volumes: ["config:/etc/quorate"]

  # Only the web console is published.
  observer-1:
    <<: *observer
    command: [observer, --config, /etc/quorate/observer-1/observer.toml]
    ports: ["127.0.0.1:8101:8101"]
    volumes: ["config:/etc/quorate:ro", "observer-1:/var/lib/quorate"]
  observer-2:
    <<: *observer
    command: [observer, --config, /etc/quorate/observer-2/observer.toml]
    ports: ["127.0.0.1:8102:8101"]
    volumes: ["config:/etc/quorate:ro", "observer-2:/var/lib/quorate"]
  observer-3:
    <<: *observer
    command: [observer, --config, /etc/quorate/observer-3/observer.toml]
    ports: ["127.0.0.1:8103:8101"]
    volumes: ["config:/etc/quorate:ro", "observer-3:/var/lib/quorate"]

  node-1:
    <<: *node
    command: [server, --config, /etc/quorate/node-1/server.toml]
    volumes: ["config:/etc/quorate:ro", "node-1:/var/lib/quorate"]
  node-2:
    <<: *node
    command: [server, --config, /etc/quorate/node-2/server.toml]
    volumes: ["config:/etc/quorate:ro", "node-2:/var/lib/quorate"]
  node-3:
    <<: *node
    command: [server, --config, /etc/quorate/node-3/server.toml]
    volumes: ["config:/etc/quorate:ro", "node-3:/var/lib/quorate"]

  # Runs one command as the admin.
  cli:
    <<: *image
    profiles: [tools]
    environment:
      QUORATE_PROFILE: /etc/quorate/admin/profile.toml
    volumes: ["config:/etc/quorate:ro"]

volumes:
  config:
  observer-1:
  observer-2:
  observer-3:
  node-1:
  node-2:
  node-3:
