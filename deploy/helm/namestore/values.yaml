# docs/guides/kubernetes.md explains how to install and operate this chart.

# Callers and their rights, as in the section [callers] of cluster.toml. See docs/guides/tls-and-tokens.md.
# It contains only hashes of tokens. Changes take effect without a restart, after about a minute.
#
# callers: |
#   [[callers.tokens]]
#   name = "operator"
#   sha256 = "…"
#   may = ["*"]
callers: ""

# A secret whose key `token` is the token of a caller with the right `operate`. With it, damaged nodes
# repair themselves, replicas join, and namestore-cli works in the pods.
tokenSecret: ""

# Further sections of cluster.toml, such as [backup], [limits] or [raft]. Add a setting only once
# all pods run a release that knows it: a pod that restarts reads the new file with its old image.
settings: ""

# Environment variables, such as credentials for backups. Each has a name, and a value or valueFrom.
environment: []

# -- nodes -----------------------------------------------------------------------------------------

# Voting nodes: 1, 3, 5, 7 or 9. To change it later, see the guide. With PostgreSQL: any number, at any time.
nodes: 3

# Runs nodes without volumes on PostgreSQL or CockroachDB (only 19.2.7 is tested), instead of Raft.
# See docs/guides/choosing-an-engine.md.
postgres:
  # A secret with the URL under the key `url`. Its other keys are files in /etc/namestore, for example
  # for ?sslmode=verify-full&sslrootcert=/etc/namestore/ca.crt. Empty: Raft.
  secret: ""
  schema: namestore
  connectionsMax: 8
  failover: stop
  durableStorage: false
  # `helm install` creates the tables if they are missing. Set it to false if you are going to restore
  # the database.
  init: true

# Voters spread evenly over the values of this label of the machines, or wait. If your machines have
# no zones, use kubernetes.io/hostname.
spreadOver: topology.kubernetes.io/zone

# Read replicas serve every call, but do not vote.
replicas:
  count: 0 # at most 12

# Starts a new cluster after a disaster. Follow the guide. While restore or survivor is set, only one
# node runs.
recovery:
  restore: "" # the URL of a backup
  until: "" # with restore: a revision or a time; default: the newest
  survivor: "" # the number of the pod whose volume has survived

# Nodes close the registry before they serve. Set it after the restore of a database or of volume
# snapshots, and unset it before you open the registry.
closed: false

# Time for a node to open its ports before Kubernetes restarts it. A restore must fit in.
startupSeconds: 86400

storage:
  size: 10Gi # at least 5Gi: an alert fires below 1 GiB of free space
  className: "" # the default class

resources:
  requests:
    cpu: 500m
    memory: 1Gi
  limits:
    memory: 2Gi

# The number of names that the memory limit must allow for. The chart computes the node's own limit,
# memory_bytes_max, from both.
expectedNames: 10000000

# -- agents ----------------------------------------------------------------------------------------

# The agents of each protected database, by its name. See docs/guides/protect-agents.md.
#
# agents:
#   eu:
#     secret: agent-eu # with the keys url, password and token; they are also files in /etc/namestore
#     allowInsecureNetwork: false # true: the network is private, so clear text is allowed
#     tls: false # agents always have TLS; true: with the certificate and key in the secret's agent.pem
#     replicas: 2
#     serviceType: ClusterIP
#     serviceAnnotations: {}
#     resources: {requests: {cpu: 100m, memory: 256Mi}}
agents: {}

# -- image and certificates ------------------------------------------------------------------------

# Name the image of a release, or one that you built with deploy/Containerfile: docs/guides/production.md.
image:
  repository: namestore
  tag: "" # the version of the chart's application
  pullPolicy: IfNotPresent
imagePullSecrets: []

# true: cert-manager issues the nodes' certificates. false: create a secret <pod>-tls for each pod
# yourself, with ca.crt, tls.crt and tls.key.
certManager: true

# Of the Kubernetes cluster.
clusterDomain: cluster.local

# -- names, labels and pods ------------------------------------------------------------------------

# For a chart that depends on this one: `condition: namestore.enabled`. This chart ignores it.
enabled: true

# The name of the cluster, with which the names of all objects begin. Default: <release>-namestore.
# It cannot be changed later.
fullnameOverride: ""

commonLabels: {} # on all objects and pods
commonAnnotations: {} # on all objects
podLabels: {}
podAnnotations: {}
serviceAnnotations: {} # on the service for callers

serviceAccount:
  create: true
  name: "" # default: the name of the cluster, or `default` if it is not created
  annotations: {} # such as a cloud role for backups

# These satisfy the Pod Security Standard "restricted". To let the platform choose a value, as
# OpenShift does for users and groups, set it to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

# For example the key of the backup. Mount them outside /etc/namestore.
extraVolumes: []
extraVolumeMounts: []

nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
