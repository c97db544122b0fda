# Three nodes and Prometheus on one machine, to try them in containers:
#
#     docker compose --file deploy/compose.yaml up --wait
#     docker compose --file deploy/compose.yaml exec n1 namestore-cli --endpoints n1:7101 status
#
# Everyone on this machine has all rights. For production, run each node on its own machine, and follow
# docs/guides/production.md.
name: namestore

x-node: &node
  image: namestore
  pull_policy: never # n1 builds it
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  # At least drain_timeout_ms in cluster.toml.
  stop_grace_period: 60s
  # Each node listens at its host name. The image has Python, but no curl.
  healthcheck:
    test:
      - CMD
      - python
      - -c
      - |
        import http.client, socket, sys
        node = http.client.HTTPConnection(socket.gethostname(), 7301, timeout=4)
        node.request("GET", "/readyz")
        sys.exit(node.getresponse().status != 200)
    interval: 5s
    timeout: 5s
    start_period: 60s

services:
  n1:
    <<: *node
    pull_policy: build
    build:
      context: ..
      dockerfile: deploy/Containerfile
    hostname: n1
    command: [--config, /etc/namestore/cluster.toml, --node, n1]
    ports: ["127.0.0.1:7101:7101", "127.0.0.1:7301:7301"]
    volumes: ["n1:/var/lib/namestore", "./compose:/etc/namestore:ro"]
  n2:
    <<: *node
    hostname: n2
    command: [--config, /etc/namestore/cluster.toml, --node, n2]
    ports: ["127.0.0.1:7102:7101", "127.0.0.1:7302:7301"]
    volumes: ["n2:/var/lib/namestore", "./compose:/etc/namestore:ro"]
  n3:
    <<: *node
    hostname: n3
    command: [--config, /etc/namestore/cluster.toml, --node, n3]
    ports: ["127.0.0.1:7103:7101", "127.0.0.1:7303:7301"]
    volumes: ["n3:/var/lib/namestore", "./compose:/etc/namestore:ro"]
  prometheus:
    image: prom/prometheus:v3.17.0
    restart: unless-stopped
    ports: ["127.0.0.1:9090:9090"]
    volumes: ["./prometheus:/etc/prometheus:ro", "prometheus:/prometheus"]

volumes:
  n1:
  n2:
  n3:
  prometheus:
