# docs/operate/kubernetes.md has the steps to install, upgrade, grow and shrink. RELEASE is the name of the release.

# Build the image from deploy/Dockerfile, and push it to your registry.
image:
  repository: tessaridb
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# 3 or more, 1 for a trial, or 0 to run only connectors. Before you lower it, run DROP REPLICA,
# with FORCE if fewer members remain than the replication factor.
members: 3
# A Job declares pod N as the member tessaridb_N, and pods get no clients before that. Turn this off if you declare the
# members yourself, or if they have other names.
form: true
# The numbers of the pods whose member does not start, such as [0, 2]. Their volumes stay mounted, for `kubectl exec`.
# A member that runs is stopped only when you delete its pod.
hold: []

# The members' certificates come from one of the next three values.
# A Secret with ca.pem and each member's certificate and key, from `tessaridb certs`. The default is RELEASE-peers.
peersSecret: ""
# A Secret with tls.crt, tls.key and ca.crt, which all members share. It needs peersCaSecret.
peersTlsSecret: ""
# A Secret whose ca.crt has only this store's own CA, not a root above it. Its certificates give access to all data.
peersCaSecret: ""
certManager:
  # Asks cert-manager for a CA for this store, and for the members' certificate.
  enabled: false
  # A Secret with tls.crt and tls.key of the store's existing CA. The default is a new CA.
  caSecret: ""
  # More host names and IP addresses for the certificate. It already has outside.host.
  extraNames: []

# The volume of each member. The chart never deletes one.
storage:
  size: 20Gi
  # The default is the cluster's default StorageClass.
  className: ""

# TLS for clients. Members always use TLS among themselves.
tls:
  enabled: false
  # Allows an upgrade to turn TLS off.
  allowDisabling: false
  # A Secret with tls.crt, tls.key and ca.crt. The default is the members' own certificate.
  secret: ""

# Creates the store's first user. The chart's Jobs authenticate as this user.
auth:
  enabled: false
  # Allows an upgrade to turn this off. The store keeps its users.
  allowDisabling: false
  user: root
  # A Secret with the key `password`. The default is RELEASE-owner.
  secret: ""

backup:
  # Runs ALTER STORE BACKUP after each installation and upgrade. Turning this off does not stop the backup.
  enabled: false
  # For example s3://name/prefix.
  bucket: ""
  # A Secret with variables such as AWS_ACCESS_KEY_ID. The default is RELEASE-bucket, if that exists.
  secret: ""
  # The interval between rounds, and how long restore points stay, such as 5s and 3d. The default changes neither.
  every: ""
  keep: ""

# One address for Kafka clients outside Kubernetes.
outside:
  enabled: false
  # The address that these clients are sent to. The default suits `kubectl port-forward RELEASE-0 9094`.
  host: localhost
  port: 9094
  # LoadBalancer, ClusterIP, or NodePort with `port` as the node port.
  type: LoadBalancer
  annotations: {}
  # The networks that the load balancer admits, such as 203.0.113.0/24.
  sourceRanges: []
  # The addresses of a load balancer that sends the PROXY protocol.
  proxyProtocolFrom: []
  # Allows outside access without TLS or without users.
  allowInsecure: false

monitoring:
  # Creates PodMonitors for the Prometheus Operator.
  enabled: false
  interval: 30s
  # The labels by which your Prometheus selects monitors and rules.
  labels: {}
  # With auth.enabled: a Secret with `username` and `password` of a viewer.
  userSecret: ""
  # --set-file monitoring.alerts=deploy/alerts.yml creates a PrometheusRule.
  alerts: ""
  # --set-file monitoring.dashboard=deploy/grafana-dashboard.json creates a ConfigMap for Grafana's sidecar.
  dashboard: ""

# More flags for the members, such as --kafka-partitions=6.
extraArgs: []
# The lease must expire before a Service or a load balancer gives up on a silent member.
leaseMs: 1200
# If two members share a machine, its loss can stop the store. Turn this off only for a trial.
onePerNode: true
# Requests and responses take up to --max-inflight-bytes (256 MiB) each. The rest is for the page cache.
resources:
  requests: { cpu: "1", memory: 1Gi }
  limits: { memory: 2Gi }
# These go into the members' pods as they are. The Jobs share the last four.
env: []
volumes: []
volumeMounts: []
podAnnotations: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
serviceAccountName: ""

# Connectors by name. Only `config` is required.
connectors: {}
#  fraud:
#    # The connector file, as YAML. Without bootstrap.servers or properties, the connector uses this release's store.
#    config:
#      kafka: { group.id: fraud }
#      source: { topics: [payments] }
#      deliver: { url: "http://scorer/events" }
#    # A Secret with `username` and `password` for SASL.
#    userSecret: fraud-user
#    # A Secret with `ca.crt`, for another cluster that has a private certificate authority (CA).
#    caSecret: kafka-ca
#    # Ignored with KEDA.
#    replicas: 1
#    keda:
#      enabled: false
#      # KEDA starts one pod for this many waiting records, up to the number of partitions.
#      lagThreshold: 1000
#      minReplicas: 1
#      maxReplicas: 100
#      # More settings of KEDA's Kafka trigger.
#      metadata: {}
#      # Your own TriggerAuthentication, for OAuth or client certificates.
#      authentication: ""
#    # An image that is built on tessaridb's, and contains the command of deliver.exec.
#    image: registry.example/fraud:1
#    # By default 30 seconds more than source.drain, which by default is deliver.timeout.
#    terminationGracePeriodSeconds: 60
#    # Each connector also has its own `resources`, and the values from `env` to `serviceAccountName` above.
