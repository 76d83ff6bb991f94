# Values in the style of those that other charts set for Bitnami's etcd chart.
enabled: true
global:
  imageRegistry: mirror.example
  imagePullSecrets: [mirror]
  defaultStorageClass: standard
  security: {allowInsecureImages: true}
  compatibility: {openshift: {adaptSecurityContext: auto}}
image: {pullPolicy: IfNotPresent, pullSecrets: [{name: own}], debug: false}
replicaCount: 3
clusterDomain: cluster.local
initialClusterState: new
initialClusterToken: etcd-cluster-k8s
removeMemberOnContainerTermination: false
commonLabels: {team: shop}
commonAnnotations: {owner: shop}
podLabels: {app: etcd, logging: true}
podAnnotations: {example.com/port: 2381}
auth:
  rbac: {create: false, enabled: false, allowNoneAuthentication: true, rootPassword: ""}
  token: {enabled: false, type: jwt}
  client: {secureTransport: false, useAutoTLS: false, certFilename: cert.pem}
  peer: {secureTransport: false, existingSecret: ""}
  tls: {enabled: false, verify: true}
autoCompactionMode: revision
autoCompactionRetention: 1000
logLevel: warn
extraEnvVars:
  - {name: ETCD_QUOTA_BACKEND_BYTES, value: 4294967296}
  - {name: ETCD_HEARTBEAT_INTERVAL, value: "500"}
  - {name: ETCD_ELECTION_TIMEOUT, value: "2500"}
  - {name: ALLOW_NONE_AUTHENTICATION, value: "yes"}
podManagementPolicy: Parallel
updateStrategy: {type: RollingUpdate}
terminationGracePeriodSeconds: ""
priorityClassName: stores
podAffinityPreset: ""
podAntiAffinityPreset: soft
nodeAffinityPreset: {type: hard, key: disk, values: [ssd]}
nodeSelector: {stores: true}
tolerations: [{key: stores, operator: Exists, effect: NoSchedule}]
topologySpreadConstraints: [{maxSkew: 1, topologyKey: rack, whenUnsatisfiable: DoNotSchedule}]
resourcesPreset: micro
resources:
  limits: {memory: 512Mi}
podSecurityContext: {enabled: true, fsGroup: 1001, fsGroupChangePolicy: Always, sysctls: [], supplementalGroups: []}
containerSecurityContext: {enabled: true, runAsUser: 1001, runAsGroup: 1001, privileged: false, seLinuxOptions: {}}
startupProbe: {enabled: false}
livenessProbe: {enabled: true, initialDelaySeconds: 60, timeoutSeconds: 10}
readinessProbe: {enabled: true, periodSeconds: 20, successThreshold: 1}
customLivenessProbe: {}
persistence:
  enabled: true
  storageClass:
  accessMode: ReadWriteOnce
  size: 10Gi
persistentVolumeClaimRetentionPolicy: {enabled: false, whenScaled: Retain, whenDeleted: Retain}
volumePermissions: {enabled: false}
service:
  type: ClusterIP
  port: 2379
  peerPort: 2380
  ports: {peer: 2380}
  nodePorts: {client: 31379, peer: ""}
  externalTrafficPolicy: Cluster
serviceAccount: {create: true, automountServiceAccountToken: false}
pdb: {create: true, minAvailable: 51%, maxUnavailable: ""}
networkPolicy: {enabled: true, allowExternal: true, allowExternalEgress: true}
metrics:
  enabled: true
  podMonitor: {enabled: true, namespace: monitoring, scheme: http, additionalLabels: {release: prometheus}}
startFromSnapshot: {enabled: false, existingClaim: ""}
disasterRecovery: {enabled: false, cronjob: {schedule: "0 * * * *"}, pvc: {size: 2Gi}}
defrag: {enabled: false}
preUpgradeJob: {enabled: true}
