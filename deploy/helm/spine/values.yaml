image:
  # Image built from deploy/container/Dockerfile.
  repository: spine
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Number of servers. To change it later, set `join`.
replicas: 3
# false: servers with empty volumes create a cluster. true: they join the running one.
join: false

# Requests that need a credential: open, writes or all. The last two need `tlsSecret`.
governance: open
# Secret whose key `token` is the first management token.
managementTokenSecret: ""
# Secret with tls.crt, tls.key and ca.crt. With it, all ports but DNS require TLS, and Consul's API moves to port 8501.
tlsSecret: ""
# Secret whose key `seal.key` protects the registry's secrets.
sealKeySecret: ""
# Further variables, as in a container's `env`. `spine serve --help` lists them.
env: []

storage:
  size: 20Gi
  # Default: the cluster's default class.
  className: ""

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
