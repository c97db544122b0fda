# Callers and their rights, as in the section [callers] of cluster.toml. See docs/guides/tls-and-tokens.md.
# It contains only hashes of tokens. Changes take effect without a restart, after about a minute.
#
# callers: |
#   [[callers.tokens]]
#   name = "operator"
#   sha256 = "…"
#   may = ["*"]
callers: ""

# Further sections of cluster.toml, such as [backup] or [limits].
settings: ""

# Environment variables, such as credentials for backups. Each has a name, and a value or valueFrom.
environment: []

# Nodes of the cluster: 1, 3, 5, 7 or 9. To change it later, see docs/guides/adding-and-removing-nodes.md.
# With a database: any number, at any time.
nodes: 3

# Runs nodes without volumes on PostgreSQL or CockroachDB, instead of Raft. See docs/guides/choosing-an-engine.md.
database:
  # A secret with the URL under the key `url`. Its other keys are files in /etc/namestore, for example
  # for ?sslmode=verify-full&sslrootcert=/etc/namestore/ca.crt. Empty: no database.
  secret: ""
  schema: namestore
  connectionsMax: 8
  failover: stop

# Build the image with deploy/Containerfile and push it to your registry.
image:
  repository: namestore
  tag: "" # the version of the chart's application
  pullPolicy: IfNotPresent
imagePullSecrets: []

# true: cert-manager issues the nodes' certificates. false: create the secrets <release>-<number>-tls with
# ca.crt, tls.crt and tls.key yourself.
certManager: true

# Of the Kubernetes cluster.
clusterDomain: cluster.local

storage:
  size: 10Gi # at least 5Gi: an alert fires below 1 GiB of free space
  className: "" # the default class

resources:
  requests:
    cpu: 500m
    memory: 512Mi
  limits:
    memory: 2Gi

nodeSelector: {}
tolerations: []
