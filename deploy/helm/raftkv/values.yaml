# Values have the names that Bitnami's etcd chart gives them, where it has them. The manual: docs/operations/helm.md.
# No value is evaluated as a template. files/unsupported.yaml says what to use instead of Bitnami's other values.

# Of a parent chart's globals, these are read: imageRegistry, imagePullSecrets, storageClass and defaultStorageClass.
global: {}

# 1 to 7. To resize the cluster, change it and upgrade. Three members tolerate one failure, and five tolerate two.
replicaCount: 3

image:
  registry: ""
  # Built from deploy/Dockerfile.
  repository: raftkv
  # The chart's appVersion, if empty.
  tag: ""
  # Takes precedence over the tag.
  digest: ""
  pullPolicy: ""
  pullSecrets: []

# --- Decide these before the first install: they are part of the members' addresses -----------------------------------

# Objects are named RELEASE-raftkv. The first value replaces "raftkv", and the second the whole name.
nameOverride: ""
fullnameOverride: ""
# With this default, or if empty, the members' names end in .svc, which works in any cluster. Parent charts build
# addresses from it. DNS ignores the capitals, and the chart tells by them that you have not set it.
clusterDomain: CLUSTER.LOCAL
initialClusterToken: raftkv-1

# Naming a Secret or an issuer turns TLS on. One certificate serves clients and peers.
tls:
  # Clients need a certificate from its CA unless this is false. Peers always do. This value may change later.
  # clientCertAuth: false
  # With the keys tls.crt, tls.key and ca.crt.
  existingSecret: ""
  certManager:
    # It must put ca.crt into the Secret, as a CA issuer does.
    issuerRef:
      name: ""
      # kind: ClusterIssuer
    # For issuers that require one. With a password, the certificate logs in as the user of that name, so avoid `root`.
    commonName: ""
    # Besides the names of the pods and Services.
    extraDnsNames: []

# --- Storage ----------------------------------------------------------------------------------------------------------

# A StatefulSet cannot change these: the manual says how to expand volumes. Claims outlive their members and the release.
persistence:
  # The store's quota is 40 % of it, and at most 8 GiB. ETCD_QUOTA_BACKEND_BYTES in extraEnvVars sets another,
  # which must fit into the volume.
  size: 20Gi
  # Empty: the default class. "-": no class, for volumes that you create.
  storageClass: ""
  accessModes: [ReadWriteOnce]
  selector: {}
  labels: {}
  annotations: {}

# A continuous backup, to the claim NAME-backup unless another target is set. `helm uninstall` keeps that claim.
backup:
  enabled: false
  persistence:
    size: 20Gi
    storageClass: ""
    # Another name for the claim.
    name: ""
    existingClaim: ""
  s3:
    # s3://BUCKET/PREFIX
    url: ""
    # Its keys become variables: AWS_ACCESS_KEY_ID, AWS_ENDPOINT_URL and so on (docs/operations/s3.md).
    existingSecret: ""
  # How far back any point in time stays restorable.
  keep: 7d
  # An age public key, or a list of them.
  encryptTo: ""
  resources: {}
  podLabels: {}
  podAnnotations: {}

# Fills a new release, once.
restore:
  # pvc://CLAIM/PATH or s3://BUCKET/PREFIX: a snapshot of raftkv or etcd, or a continuous backup.
  from: ""
  # A revision or a time of a continuous backup. Its end, if empty.
  to: ""
  # One of the backup's histories. The restore asks for it if the newest does not continue an earlier one.
  history: ""
  # As backup.s3.existingSecret.
  existingSecret: ""
  # For encrypted files: a Secret with an age private key under the key `identity`.
  identitySecret: ""
  resources: {}
  podLabels: {}
  podAnnotations: {}

# --- Settings ---------------------------------------------------------------------------------------------------------

auth:
  rbac:
    # Naming a Secret with root's password turns authentication on.
    existingSecret: ""
    # The key `password`, if empty.
    existingSecretPasswordKey: ""
    # Without a password or client certificates, set this to true: whoever reaches a member may read and write all keys.
    # allowNoneAuthentication: true

autoCompactionMode: periodic
autoCompactionRetention: 1h
logLevel: ""
# Any other setting of docs/reference/configuration.md, such as {name: ETCD_SNAPSHOT_COUNT, value: "10000"}.
extraEnvVars: []
# The names of a ConfigMap and a Secret with more. They cannot override the members' names, URLs, membership or TLS.
extraEnvVarsCM: ""
extraEnvVarsSecret: ""

# --- Pods -------------------------------------------------------------------------------------------------------------

# If empty, a member requests 500m and 1Gi, and is limited to 4Gi. Avoid a CPU limit: a throttled member misses heartbeats.
resources: {}

# hard: each member needs its own node. soft: they may share one. "": no rule. affinity.podAntiAffinity replaces it.
podAntiAffinityPreset: hard
affinity: {}
# If empty, members are spread over zones where that is possible.
topologySpreadConstraints: []
# For the members. The other pods have their own, under resizeJob, backup and restore. commonLabels go to all.
podLabels: {}
podAnnotations: {}
terminationGracePeriodSeconds: 60
initContainers: []
sidecars: []
extraVolumes: []
extraVolumeMounts: []
updateStrategy:
  # Or OnDelete. With rollingUpdate.partition, pods with a lower number keep their old template.
  type: RollingUpdate

startupProbe:
  enabled: true
  periodSeconds: 5
  timeoutSeconds: 5
  failureThreshold: 120
livenessProbe:
  enabled: true
  periodSeconds: 10
  timeoutSeconds: 10
  failureThreshold: 6
readinessProbe:
  enabled: true
  periodSeconds: 5
  timeoutSeconds: 5
  failureThreshold: 3

# The rest of this section, and affinity.nodeAffinity, also apply to the pods that resize, back up, restore and test.
nodeSelector: {}
nodeAffinityPreset:
  # soft or hard
  type: ""
  key: ""
  values: []
tolerations: []
priorityClassName: ""
schedulerName: ""
runtimeClassName: ""
hostAliases: []

# With `enabled: false` the platform must set them, as OpenShift does.
podSecurityContext:
  enabled: true
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
containerSecurityContext:
  enabled: true
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

# The members always run under an account, which the chart creates unless only `name` is set. It may read the
# StatefulSet and its claims, and patch their ConfigMap, so share it with no other pods. With `create` or `name`, backup
# and restore use it too, without its token: a cloud may tie access to S3 to the account.
serviceAccount:
  create: false
  name: ""
  labels: {}
  annotations: {}

# The hooks that check a change, and wait until the members have followed it.
resizeJob:
  # Keep it below Helm's --timeout, so that the hook can say what it was waiting for.
  wait: 4m30s
  # The rest is also for the pod of `helm test`.
  # If empty, these pods and those of backup and restore request 50m and 128Mi.
  resources: {}
  podLabels: {}
  podAnnotations: {}

# --- Other objects ----------------------------------------------------------------------------------------------------

commonLabels: {}
commonAnnotations: {}

service:
  type: ClusterIP
  ports:
    client: 2379
  nodePorts:
    client: ""
  clusterIP: ""
  loadBalancerIP: ""
  loadBalancerClass: ""
  loadBalancerSourceRanges: []
  externalIPs: []
  externalTrafficPolicy: ""
  sessionAffinity: ""
  sessionAffinityConfig: {}
  annotations: {}
  headless:
    annotations: {}

# If neither limit is set, one member may be unavailable.
pdb:
  create: true
  minAvailable: ""
  maxUnavailable: ""

networkPolicy:
  enabled: true
  # false: only pods with the label NAME-client: "true", and those that the next two values select, may be clients.
  allowExternal: true
  ingressNSMatchLabels: {}
  ingressNSPodMatchLabels: {}
  extraIngress: []
  # false: the chart's pods reach only DNS, each other, the Kubernetes API, and what extraEgress allows, such as S3.
  # Use it in a namespace that denies egress by default. true adds no rule for egress.
  allowExternalEgress: true
  extraEgress: []
  # A policy cannot name the API server. `kubectl get endpointslice kubernetes -n default` shows where it is.
  apiServer:
    # If empty, the members and the hooks reach any address on these ports.
    cidrs: []
    # If empty, 443 and 6443.
    ports: []

metrics:
  # Only adds the annotations prometheus.io/*. Members always serve metrics on port 2381.
  enabled: true
  # No effect. It tells a parent chart that metrics are not on the client port.
  useSeparateEndpoint: true
  podAnnotations: {}
  # For the Prometheus operator. The members' job is raftkv/NAMESPACE/NAME.
  podMonitor:
    enabled: false
    namespace: ""
    interval: 30s
    scrapeTimeout: ""
    additionalLabels: {}
    relabelings: []
  # The alerts of docs/operations/alerts.md, for the jobs of this release's PodMonitors.
  prometheusRule:
    enabled: false
    namespace: ""
    additionalLabels: {}
    # Your own, in addition.
    rules: []
  # A ConfigMap for Grafana's sidecar.
  dashboard:
    enabled: false
    namespace: ""
    labels:
      grafana_dashboard: "1"
    annotations: {}
