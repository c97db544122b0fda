# Two nodes on PostgreSQL, to try the postgres engine in containers:
#
#     docker compose --file deploy/compose-postgres.yaml run --build --rm init    # only the first time
#     docker compose --file deploy/compose-postgres.yaml up --wait
#     docker compose --file deploy/compose-postgres.yaml exec n1 namestore-cli --endpoints n1:7101,n2:7101 status
#
# Everyone on this machine has all rights. For production, follow docs/guides/choosing-an-engine.md.
name: namestore-postgres

x-node: &node
  image: namestore
  pull_policy: never # init and n1 build it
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
  environment:
    NAMESTORE_POSTGRES_URL: postgresql://namestore:only-for-trying@postgres/names
  volumes: ["./compose:/etc/namestore:ro"]
  depends_on:
    postgres: {condition: service_healthy}

services:
  # Creates the tables. `up` does not run it: if the volume were lost, every name would be free again.
  init:
    <<: *node
    profiles: [install]
    pull_policy: build
    build: &build
      context: ..
      dockerfile: deploy/Containerfile
    restart: "no"
    healthcheck: {disable: true}
    command: [--config, /etc/namestore/postgres.toml, --node, n1, --init]
  n1:
    <<: *node
    pull_policy: build
    build: *build
    hostname: n1
    command: [--config, /etc/namestore/postgres.toml, --node, n1]
    ports: ["127.0.0.1:7101:7101", "127.0.0.1:7301:7301"]
  n2:
    <<: *node
    hostname: n2
    command: [--config, /etc/namestore/postgres.toml, --node, n2]
    ports: ["127.0.0.1:7102:7101", "127.0.0.1:7302:7301"]
  postgres:
    image: postgres:19
    restart: unless-stopped
    environment:
      POSTGRES_USER: namestore
      POSTGRES_PASSWORD: only-for-trying
      POSTGRES_DB: names
    healthcheck:
      test: [CMD, pg_isready, --host, 127.0.0.1, --username, namestore, --dbname, names]
      interval: 2s
      retries: 30
    volumes: ["postgres:/var/lib/postgresql"]

volumes:
  postgres:
