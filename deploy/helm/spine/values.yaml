image:
  # Image built from deploy/container/Dockerfile.
  repository: spine
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Number of servers.
replicas: 3

# Requests that need a credential: all, writes, or open. With `open`, the servers get no certificates. Without this
# value, a new cluster has access control, and one that exists keeps its mode.
governance: ""
# Secret whose key `founding-secret` is the file of `spine init --prepare`. By default the chart draws one. Set it with
# `helm template` and with tools that use it, which would draw another one each time.
foundingSecret: ""
# Names and addresses for the servers' certificates, beside those of the Service and the pods.
certificateNames: []

# Serves etcd's API on port 2379. It has TLS if the gRPC port has.
etcd: false
# Lets the servers verify the tokens of service accounts, for auth methods. It adds a ClusterRole.
kubernetesLogin: false
# Service account of the pods. Default: one of the chart with `kubernetesLogin`, otherwise that of the namespace.
serviceAccountName: ""

# Only for a cluster that wasn't founded with a founding secret. false: servers with empty volumes create it. true: they
# join the running one. Set it before you change `replicas`.
join: false
# Secret whose key `token` is the first management token. With `tlsSecret`, the chart draws one by default, unless the
# mode is open. Set it with `helm template`, like `foundingSecret`.
managementTokenSecret: ""
# Secret with tls.crt, tls.key and ca.crt of your own CA, in the place of a founding secret. With it, all ports but DNS
# require TLS, and Consul's API is on port 8501.
tlsSecret: ""
# Secret whose key `seal.key` protects the registry's secrets. By default that key follows from the founding secret.
sealKeySecret: ""
# Further variables, as in a container's `env`. `spine serve --help` lists them. They replace those of the chart.
env: []
# Further volumes of the pods, and their places in the container, as in a pod's specification.
volumes: []
volumeMounts: []

storage:
  size: 20Gi
  # Default: the cluster's default class.
  className: ""

# With `limits: { memory: 1Gi }`, a server stays within that memory, and refuses what doesn't fit. Without a limit it
# takes the memory of its node for its own. docs/operate.md says how much a state needs.
resources:
  requests: { cpu: 500m, memory: 512Mi }

# Puts each server on another node. Turn it off to try the chart on a single node.
antiAffinity: true
# Lets only the servers reach each other's peer port.
networkPolicy: true
clusterDomain: cluster.local
nodeSelector: {}
tolerations: []
podAnnotations: {}
priorityClassName: ""
# Spreads the servers, for example over zones. Without a `labelSelector`, a constraint selects the servers:
#   - { maxSkew: 1, topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: DoNotSchedule }
topologySpreadConstraints: []
# Fields that replace the chart's in the security contexts of pods and containers. `null` removes one: OpenShift needs
# `fsGroup: null`, because it chooses the group.
podSecurityContext: {}
securityContext: {}

# Copies this cluster's Services into a catalog: docs/other-clusters.md.
sync:
  # Name of this Kubernetes cluster in Spine. Empty: no sync runs.
  name: ""
  # Installs no servers, because they run elsewhere.
  only: false
  # Addresses of their gRPC ports. Default: the servers of this release.
  addr: ""
  # Secret with the keys `token` and `ca.crt`. Servers in the mode open without TLS need none.
  secret: ""
  # Options of `spine sync kubernetes`. Each of `allowNames` is NAMESPACE=NAME.
  all: false
  namespaces: []
  allowNames: []
  keep: 10m
  # One copies, and the others wait for its lock.
  replicas: 2
  resources:
    requests: { cpu: 50m, memory: 64Mi }
